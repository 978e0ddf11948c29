//! The threads that run slow backend operations: preparing a VM, and removing what was prepared.
//!
//! Builds and copies of images have their own threads, so that they never delay other VMs.
//!
//! Each VM has at most one running operation. If the agent repeats a `prepare` that takes too long,
//! two builds at the same time would write the same disks. The agent then waits only for the repeated
//! operation, so that gets the result too.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;

use blixard_node::hypervisor::{Done, HypervisorError};
use blixard_node::ids::{OpId, VmId};
use blixard_node::input::Input;
use blixard_node::spec::{VmName, VmSpec};

use super::Sink;
use super::backend::{self, Backend, Vm, prepare_error};
use super::run_dir::StateDir;
use super::volume_lock::{LOCKED, VolumeLock};
use super::{copies, ephemeral_disks, payload, volumes};

/// Threads for builds and copies, and as many for everything else.
const THREADS: usize = 2;

const WAITING_MAX: usize = 8_192;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Prepare,
    Purge,
}

#[derive(Debug)]
pub(super) struct Task {
    pub(super) op: OpId,
    pub(super) kind: Kind,
    pub(super) id: VmId,
    pub(super) name: VmName,
    pub(super) spec: Arc<VmSpec>,
    pub(super) artifact: Option<String>,
}

impl Task {
    fn vm(&self) -> Vm<'_> {
        Vm::new(&self.name, &self.spec, self.artifact.as_deref())
    }

    fn repeats(&self, other: &Self) -> bool {
        (self.kind, self.id, &self.spec, &self.artifact)
            == (other.kind, other.id, &other.spec, &other.artifact)
    }
}

/// The pool. When it is dropped, its threads finish their current task and end.
pub(super) struct PreparePool(Arc<Shared>);

struct Shared {
    queue: Mutex<Queue>,
    changed: Condvar,
    backends: Arc<[Box<dyn Backend>]>,
    state: StateDir,
    sink: Sink,
}

#[derive(Default)]
struct Queue {
    /// Tasks, and whether each is [slow](Backend::is_slow).
    waiting: VecDeque<(bool, Task)>,
    /// VMs with a running task.
    busy: BTreeSet<VmName>,
    /// VMs whose data is being removed.
    purging: BTreeSet<VmName>,
    closed: bool,
}

impl Queue {
    /// Takes the next task of a VM, if it repeats the one that has just ended.
    fn take_repeat(&mut self, ended: &Task) -> Option<OpId> {
        let next = self.waiting.iter().position(|(_, task)| task.name == ended.name);
        let repeat = next.filter(|at| self.waiting[*at].1.repeats(ended))?;
        self.waiting.remove(repeat).map(|(_, task)| task.op)
    }
}

impl PreparePool {
    pub(super) fn start(
        backends: &Arc<[Box<dyn Backend>]>,
        state: StateDir,
        sink: &Sink,
    ) -> io::Result<Self> {
        let (backends, sink) = (Arc::clone(backends), Arc::clone(sink));
        let (queue, changed) = (Mutex::default(), Condvar::new());
        let shared = Arc::new(Shared { queue, changed, backends, state, sink });
        for slow in [false, true].repeat(THREADS) {
            let shared = Arc::clone(&shared);
            thread::Builder::new().name("prepare".into()).spawn(move || shared.run_tasks(slow))?;
        }
        Ok(Self(shared))
    }

    /// Queues a task, whose result goes to the sink. It replaces a waiting task of the same kind
    /// for the same VM, because the agent no longer waits for that one.
    pub(super) fn submit(&self, task: Task) {
        let slow = self.0.is_slow(&task);
        let mut queue = self.0.lock();
        queue.waiting.retain(|(_, waiting)| (waiting.kind, &waiting.name) != (task.kind, &task.name));
        if queue.waiting.len() >= WAITING_MAX {
            drop(queue);
            let reason = format!("{WAITING_MAX} VMs are already waiting to be prepared on this host");
            return self.0.complete(task.op, Err(HypervisorError::Prepare { reason }));
        }
        queue.waiting.push_back((slow, task));
        drop(queue);
        self.0.changed.notify_all();
    }

    /// Whether the VM's data is being removed, or will be.
    pub(super) fn is_purging(&self, name: &VmName) -> bool {
        let queue = self.0.lock();
        queue.purging.contains(name)
            || queue.waiting.iter().any(|(_, task)| task.kind == Kind::Purge && task.name == *name)
    }
}

impl Drop for PreparePool {
    fn drop(&mut self) {
        self.0.lock().closed = true;
        self.0.changed.notify_all();
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn complete(&self, op: OpId, result: Result<Done, HypervisorError>) {
        (self.sink)(Input::HypervisorDone { op, result });
    }

    fn is_slow(&self, task: &Task) -> bool {
        let backend = backend::find(&self.backends, &task.spec.hypervisor);
        task.kind == Kind::Prepare && backend.is_ok_and(|backend| backend.is_slow(task.vm()))
    }

    fn lock_volumes(&self, vm: &VmName) -> Result<VolumeLock, String> {
        let lock = VolumeLock::take(self.state.root(), vm);
        lock.map_err(|error| format!("cannot lock its volumes: {error}"))?.ok_or_else(|| LOCKED.into())
    }

    /// Runs tasks that are slow, or those that are not.
    fn run_tasks(&self, slow: bool) {
        while let Some(task) = self.next_task(slow) {
            let result = self.run(&task);
            // A start may follow as soon as the purge is reported.
            self.lock().purging.remove(&task.name);
            let repeat = self.lock().take_repeat(&task);
            for op in [task.op].into_iter().chain(repeat) {
                self.complete(op, result.clone());
            }
            // The VM's next task starts only now, so that its result comes later.
            self.lock().busy.remove(&task.name);
            self.changed.notify_all();
        }
    }

    /// Waits for a task. The tasks of a VM run in their order, one at a time. `None` once the pool is
    /// dropped.
    fn next_task(&self, slow: bool) -> Option<Task> {
        let mut queue = self.lock();
        loop {
            if queue.closed {
                return None;
            }
            let mut seen = queue.busy.clone();
            let mut waiting = queue.waiting.iter();
            let next = waiting.position(|(is_slow, task)| seen.insert(task.name.clone()) && *is_slow == slow);
            if let Some((_, task)) = next.and_then(|at| queue.waiting.remove(at)) {
                queue.busy.insert(task.name.clone());
                if task.kind == Kind::Purge {
                    queue.purging.insert(task.name.clone());
                }
                return Some(task);
            }
            queue = self.changed.wait(queue).unwrap_or_else(PoisonError::into_inner);
        }
    }

    fn run(&self, task: &Task) -> Result<Done, HypervisorError> {
        let _lock = self.lock_volumes(&task.name).map_err(|reason| match task.kind {
            Kind::Prepare => prepare_error(reason),
            Kind::Purge => HypervisorError::Uncertain { reason },
        })?;
        match task.kind {
            Kind::Prepare => {
                let backend = backend::find(&self.backends, &task.spec.hypervisor)?;
                self.prepare(backend, task).map_err(prepare_error)
            }
            // An update may have changed the VM's hypervisor, so all backends remove their data.
            Kind::Purge => {
                let purged = self.state.used_volumes.remove(&task.name).map_err(|error| error.to_string());
                let purged =
                    purged.and_then(|()| self.backends.iter().try_for_each(|it| it.purge(&task.name)));
                let purged = purged.and_then(|()| copies::purge(self.state.root(), &task.name));
                purged.map(|()| Done::Purged).map_err(|reason| HypervisorError::Uncertain { reason })
            }
        }
    }

    fn prepare(&self, backend: &dyn Backend, task: &Task) -> Result<Done, String> {
        let (state_dir, name) = (self.state.root(), &task.name);
        let folder = volumes::folder(state_dir, name);
        let explain = |error| volumes::explain_error("the ephemeral disks", &folder, &error);
        super::guests::check(&task.spec)?;
        self.state.used_volumes.check(state_dir, name)?;
        ephemeral_disks::remove_foreign(&folder, task.id).map_err(explain)?;
        let artifact = backend.prepare(task.vm())?;
        ephemeral_disks::claim(&folder, task.id).map_err(explain)?;
        copies::remember_schedule(state_dir, name, payload::schedule(&task.spec.payload)?)?;
        let keeps_volumes = volumes::keeps_any(&folder)?;
        if keeps_volumes {
            self.state.used_volumes.add(name)?;
        }
        Ok(Done::Prepared { artifact, keeps_volumes })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::mpsc::{Receiver, Sender, channel};
    use std::time::Duration;

    use super::super::run_dir::Plan;
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    /// Reports each operation. `prepare` of a VM such as "slow" blocks until it receives a message.
    struct SlowBackend(Sender<String>, Mutex<Receiver<()>>);

    impl Backend for SlowBackend {
        fn name(&self) -> &'static str {
            "slow"
        }
        fn probe(&self) -> Result<String, String> {
            Ok(String::new())
        }
        fn is_slow(&self, vm: Vm<'_>) -> bool {
            vm.name.as_str().starts_with("slow")
        }
        fn prepare(&self, vm: Vm<'_>) -> Result<Option<String>, String> {
            self.0.send(format!("prepare {}", vm.name)).unwrap();
            if self.is_slow(vm) {
                let _ = self.1.lock().unwrap().recv();
            }
            Ok(None)
        }
        fn plan(&self, _: Vm<'_>) -> Result<Plan, String> {
            Ok(Plan::default())
        }
        fn purge(&self, name: &VmName) -> Result<(), String> {
            self.0.send(format!("purge {name}")).unwrap();
            Ok(())
        }
    }

    fn task(op: u64, kind: Kind, name: &str) -> Task {
        let spec = backend::test_spec("slow", Vec::new());
        let name = VmName::new(name).unwrap();
        Task { op: OpId(op), kind, id: VmId(1), name, spec: Arc::new(spec), artifact: None }
    }

    /// The pool, the calls of its backend, the sender that unblocks one, and the completed tasks.
    fn pool(state_dir: &Path) -> (PreparePool, Receiver<String>, Sender<()>, Receiver<u64>) {
        let (calls, called) = channel();
        let (unblock, blocked) = channel();
        let (done, completed) = channel();
        let backends: Arc<[Box<dyn Backend>]> = Arc::new([Box::new(SlowBackend(calls, Mutex::new(blocked)))]);
        let sink: Sink = Arc::new(move |input| match input {
            Input::HypervisorDone { op, .. } => done.send(op.0).unwrap(),
            other => panic!("{other:?}"),
        });
        (
            PreparePool::start(&backends, StateDir::open(state_dir).unwrap(), &sink).unwrap(),
            called,
            unblock,
            completed,
        )
    }

    #[test]
    fn other_tasks_run_while_all_slow_ones_hang() {
        let folder = tempfile::tempdir().unwrap();
        let (pool, called, unblock, completed) = pool(folder.path());
        for op in 1..=2 * THREADS as u64 {
            pool.submit(task(op, Kind::Prepare, &format!("slow-{op}")));
        }
        for _ in 0..THREADS {
            assert!(called.recv_timeout(TIMEOUT).unwrap().starts_with("prepare slow-"));
        }
        pool.submit(task(11, Kind::Prepare, "quick"));
        assert_eq!(completed.recv_timeout(TIMEOUT), Ok(11));
        pool.submit(task(12, Kind::Purge, "quick"));
        assert_eq!(completed.recv_timeout(TIMEOUT), Ok(12));
        drop(unblock);
    }

    #[test]
    fn tasks_of_one_vm_run_one_at_a_time_and_newer_replaces_waiting_one() {
        let folder = tempfile::tempdir().unwrap();
        let (pool, called, unblock, completed) = pool(folder.path());
        let next_call = || called.recv_timeout(TIMEOUT).unwrap();
        let next_completed = || completed.recv_timeout(TIMEOUT).unwrap();
        pool.submit(task(1, Kind::Prepare, "slow"));
        assert_eq!(next_call(), "prepare slow");
        pool.submit(task(2, Kind::Prepare, "slow"));
        pool.submit(Task { artifact: Some("newer".into()), ..task(3, Kind::Prepare, "slow") });
        pool.submit(task(4, Kind::Purge, "slow"));
        assert!(pool.is_purging(&VmName::new("slow").unwrap()));
        pool.submit(task(5, Kind::Prepare, "quick"));
        assert_eq!(next_call(), "prepare quick");
        assert_eq!(next_completed(), 5);
        assert!(called.try_recv().is_err(), "the VM already has a running task");
        unblock.send(()).unwrap();
        assert_eq!((next_completed(), next_call().as_str()), (1, "prepare slow"));
        unblock.send(()).unwrap();
        assert_eq!((next_completed(), next_call().as_str()), (3, "purge slow"), "task 2 was replaced");
        assert_eq!(next_completed(), 4);
        assert!(!pool.is_purging(&VmName::new("slow").unwrap()));
    }

    /// Otherwise, the agent would never learn of a build that fails slowly.
    #[test]
    fn repeated_task_gets_the_result_of_the_running_one() {
        let folder = tempfile::tempdir().unwrap();
        let (pool, called, unblock, completed) = pool(folder.path());
        pool.submit(task(1, Kind::Prepare, "slow"));
        called.recv_timeout(TIMEOUT).unwrap();
        pool.submit(task(2, Kind::Prepare, "slow"));
        unblock.send(()).unwrap();
        assert_eq!([(); 2].map(|()| completed.recv_timeout(TIMEOUT)), [Ok(1), Ok(2)]);
    }

    #[test]
    fn new_vm_does_not_get_the_ephemeral_disks_of_an_earlier_one() {
        let folder = tempfile::tempdir().unwrap();
        let (pool, _called, _unblock, completed) = pool(folder.path());
        let web = folder.path().join("volumes/web");
        volumes::create_private_folder(&web).unwrap();
        let disks = ["root.ephemeral.qcow2", "data.raw"].map(|disk| web.join(disk));
        for (id, stays) in [(1, true), (1, true), (2, false), (2, true), (3, false)] {
            disks.iter().for_each(|disk| std::fs::write(disk, "data").unwrap());
            pool.submit(Task { id: VmId(id), ..task(1, Kind::Prepare, "web") });
            completed.recv_timeout(TIMEOUT).unwrap();
            assert_eq!(disks.each_ref().map(|disk| disk.exists()), [stays, true], "VM {id}");
        }
    }
}
