//! A separate thread for connections from the network that arrive in a crowd.
//!
//! Each open call is a task, and tasks wait in one queue. A flood of calls would put thousands of tasks before
//! the turn loop and the members. So only a few other connections share their threads. Those are faster,
//! because a request reaches the node without a change of thread.

use std::io;
use std::sync::LazyLock;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;

use super::{AnyError, Connection, Router, Shutdown};

/// The number of connections that wait for the thread.
const WAITING_MAX: usize = 256;

/// The runtime for crowds. If it cannot start, that of the caller. With a second thread, a flood took 15 MiB more.
pub(crate) fn runtime() -> Handle {
    static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
        let built = Builder::new_multi_thread().worker_threads(1).thread_name("crowd").enable_all().build();
        built.inspect_err(|error| tracing::warn!(%error, "cannot start the thread for many connections"))
    });
    RUNTIME.as_ref().map_or_else(|_| Handle::current(), |runtime| runtime.handle().clone())
}

/// The queues for new connections.
#[derive(Clone)]
pub(super) struct Accepted {
    few: mpsc::Sender<io::Result<Connection>>,
    crowd: mpsc::Sender<io::Result<Connection>>,
}

impl Accepted {
    /// Passes a connection to its server. Closes it if that server is too far behind, or has ended.
    pub(super) async fn pass_on(&self, connection: Connection) {
        if connection.is_in_crowd() {
            match self.crowd.try_reserve() {
                Ok(room) => room.send(Ok(connection)),
                Err(_) => connection.evict(),
            }
        } else {
            let _ = self.few.send(Ok(connection)).await;
        }
    }

    /// Ready when the server has ended.
    pub(super) async fn closed(&self) {
        self.few.closed().await;
    }
}

/// The queues, and the future that serves their connections until `shutdown`.
pub(super) fn server(
    router: Router,
    shutdown: Shutdown,
) -> (Accepted, impl Future<Output = Result<(), AnyError>>) {
    let ((few, from_few), (crowd, from_crowd)) = (mpsc::channel(1), mpsc::channel(WAITING_MAX));
    let (stop, stopped) = oneshot::channel::<()>();
    let of_crowd = router.clone().serve_with_incoming_shutdown(ReceiverStream::new(from_crowd), async {
        let _ = stopped.await;
    });
    let of_few = router.serve_with_incoming_shutdown(ReceiverStream::new(from_few), async {
        shutdown.await;
        drop(stop);
    });
    let serve = async {
        let of_crowd = runtime().spawn(of_crowd);
        of_few.await?;
        Ok(of_crowd.await??)
    };
    (Accepted { few, crowd }, serve)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use blixard_node::access::UserRole;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
    use tokio::time::timeout;

    use super::*;
    use crate::metrics::Metrics;
    use crate::net::Caller;
    use crate::net::slots::{Slot, Slots};

    const REMOTE: Caller = Caller::Network { key: None };

    /// Connects with the preface of HTTP/2. A member has no slot.
    async fn connect(accepted: &Accepted, caller: Caller, slot: Option<Slot>) -> DuplexStream {
        let (mut near, far) = duplex(1024);
        near.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
        let connection = Connection::new(far, caller);
        accepted.pass_on(slot.into_iter().fold(connection, Connection::until)).await;
        near
    }

    async fn is_answered(stream: &mut DuplexStream, millis: u64) -> bool {
        timeout(Duration::from_millis(millis), stream.read_u8()).await.is_ok_and(|read| read.is_ok())
    }

    /// A flood once kept a member from connecting.
    #[tokio::test]
    async fn members_local_users_and_the_first_clients_do_not_wait_for_a_crowd() {
        let router =
            tonic::transport::Server::builder().add_service(tonic_health::server::health_reporter().1);
        let (accepted, serve) = server(router, Box::pin(std::future::pending()));
        tokio::spawn(serve);
        let ((block, is_blocked), (work, ended)) = (oneshot::channel(), std::sync::mpsc::channel::<()>());
        runtime().spawn(async move { block.send(()).map(|()| ended.recv()) });
        is_blocked.await.unwrap();

        let slots = Slots::default();
        let mut few = Vec::new();
        for _ in 0..16 {
            few.push(connect(&accepted, REMOTE, Some(slots.add(0))).await);
        }
        let mut in_crowd = connect(&accepted, REMOTE, Some(slots.add(0))).await;
        few.push(connect(&accepted, REMOTE, None).await);
        let local = Caller::LocalUser { uid: 0, role: UserRole::Admin };
        few.push(connect(&accepted, local, Some(slots.add(0))).await);
        for stream in &mut few {
            assert!(is_answered(stream, 20_000).await);
        }
        assert!(!is_answered(&mut in_crowd, 100).await, "the crowd shares the threads of the members");
        drop(work);
        assert!(is_answered(&mut in_crowd, 20_000).await);
    }

    #[tokio::test(start_paused = true)]
    async fn connection_that_finds_the_queue_full_is_closed_and_counted_once() {
        let ((few, _from_few), (crowd, mut from_crowd)) = (mpsc::channel(1), mpsc::channel(1));
        let (accepted, metrics) = (Accepted { few, crowd }, Metrics::default());
        let slots = Slots::new(metrics.clone());
        let _few: Vec<_> = (0..16).map(|_| slots.add(0)).collect();
        let is_closed = async |slot| {
            let mut stream = connect(&accepted, REMOTE, Some(slot)).await;
            timeout(Duration::from_secs(1), stream.read_u8()).await.is_ok_and(|read| read.is_err())
        };
        assert!(!is_closed(slots.add(0)).await);
        assert!(is_closed(slots.add(0)).await);
        assert_eq!(metrics.evictions(), 1);

        let mut too_large = slots.add(0);
        too_large.grow_to(1 << 30);
        assert!(is_closed(too_large).await);
        assert_eq!(metrics.evictions(), 2);

        from_crowd.recv().await;
        assert!(!is_closed(slots.add(0)).await, "the queue has room again");
    }
}
