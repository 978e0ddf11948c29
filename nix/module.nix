# A member of a Blixard cluster, as a systemd service.
#
#   services.blixard = {
#     enable = true;
#     nodeId = 2;
#     bind = "100.64.0.2:7001";
#     inviteFile = "/run/keys/blixard"; # from "blixard cluster invite"
#     discover = [ "tailscale:blixard" ];
#     hypervisors = [ "qemu" "microvm-nix" ];
#   };
{
  config,
  lib,
  pkgs,
  utils,
  ...
}:
let
  cfg = config.services.blixard;
  home = "/var/lib/blixard";
  # The daemon would refuse a wrong address, too, but only at run time.
  address = lib.types.strMatching ".+:[0-9]+";
  offers = name: builtins.elem name cfg.hypervisors;
  hasTailscale = builtins.any (lib.hasPrefix "tailscale") cfg.discover;
  arguments = [
    "--id=${toString cfg.nodeId}"
    "--bind=${cfg.bind}"
    "--data-dir=${cfg.dataDir}"
  ]
  ++ lib.optional (cfg.advertise != null) "--advertise=${cfg.advertise}"
  ++ lib.optional cfg.bootstrap "--bootstrap"
  ++ map (peer: "--peer=${peer}") cfg.peers
  ++ map (source: "--discover=${source}") cfg.discover
  ++ lib.optional (cfg.watchdog != null) "--watchdog=${cfg.watchdog}"
  ++ lib.optional (cfg.vcpus != null) "--vcpus=${toString cfg.vcpus}"
  ++ lib.optional (cfg.memory != null) "--memory=${toString cfg.memory}"
  ++ lib.mapAttrsToList (key: value: "--label=${key}=${value}") cfg.labels
  ++ cfg.extraFlags;
in
{
  options.services.blixard = {
    enable = lib.mkEnableOption "this host's member of a Blixard cluster";

    package = lib.mkOption {
      type = lib.types.package;
      description = "The package with the `blixard` binary.";
    };

    nodeId = lib.mkOption {
      type = lib.types.ints.positive;
      example = 1;
      description = ''
        ID of this member. It must never have been used before in this cluster, not even by a host that was removed
        or has lost its data directory.
      '';
    };

    bind = lib.mkOption {
      type = address;
      default = "127.0.0.1:7001";
      description = "Address to listen on, for clients and other members.";
    };

    advertise = lib.mkOption {
      type = lib.types.nullOr address;
      default = null;
      description = "Address that others use for this member, if it is not `bind`.";
    };

    peers = lib.mkOption {
      type = lib.types.listOf (lib.types.strMatching "([1-9][0-9]*:)?.+:[0-9]+");
      default = [ ];
      example = [ "1:10.0.0.1:7001" ];
      description = ''
        Members of the cluster to join, as `[ID:]HOST:PORT`. Without `peers` and `discover`, a member with an empty data
        directory starts a new cluster.
      '';
    };

    discover = lib.mkOption {
      type = lib.types.listOf (lib.types.strMatching "(file:/.+|dns:.+|tailscale(:.+)?)");
      default = [ ];
      example = [ "tailscale:blixard" ];
      description = ''
        Where to find members of the cluster to join: `file:PATH`, `dns:NAME[:PORT]` or `tailscale[:TAG]`. The first
        member of a cluster then needs `bootstrap`.
      '';
    };

    bootstrap = lib.mkOption {
      type = lib.types.bool;
      default = false;
      description = "Start a new cluster although there are peers. Has no effect if the data directory is not empty.";
    };

    dataDir = lib.mkOption {
      type = lib.types.path;
      default = home;
      description = "Data directory. It must survive reboots: a member that has lost it must join with a new ID.";
    };

    hypervisors = lib.mkOption {
      type = lib.types.listOf (
        lib.types.enum [
          "process"
          "qemu"
          "microvm-nix"
          "cloud-hypervisor"
        ]
      );
      default = [
        "qemu"
        "microvm-nix"
      ];
      description = ''
        Hypervisors whose programs are installed for the daemon. It offers those that work. `process` always works: its
        VMs are programs that run as the user `blixard`.
      '';
    };

    microvmNix = {
      base = lib.mkOption {
        type = lib.types.nullOr lib.types.str;
        default = null;
        example = "github:me/blixard-base";
        description = ''
          The flake that microvm.nix and nixpkgs come from for VMs that are given as a file: one with
          `nixosModules.microvm`, and `lib.nixosSystem` or an input `nixpkgs`. The first host of a VM decides for all of
          them. Default: a release of microvm.nix that Blixard names.
        '';
      };

      timeout = lib.mkOption {
        type = lib.types.strMatching "[0-9]+(s|m|h)";
        default = "30m";
        description = "Time limit for a build with its downloads.";
      };
    };

    taps = lib.mkOption {
      type = lib.types.bool;
      default = false;
      description = ''
        Allow VMs to use taps and bridges of this host. This gives the daemon and every VM's process the right to
        change the host's network (CAP_NET_ADMIN).
      '';
    };

    watchdog = lib.mkOption {
      type = lib.types.nullOr (lib.types.strMatching "/dev/watchdog[0-9]*");
      default = null;
      example = "/dev/watchdog";
      description = ''
        Hardware watchdog that resets the host if a VM cannot be killed in time. systemd must not use it
        (`systemd.settings.Manager.RuntimeWatchdogSec`). The daemon's group gets access to the device.
      '';
    };

    vcpus = lib.mkOption {
      type = lib.types.nullOr lib.types.ints.positive;
      default = null;
      description = "Virtual CPUs for VMs. null means all CPUs of this host.";
    };

    memory = lib.mkOption {
      type = lib.types.nullOr lib.types.ints.positive;
      default = null;
      description = "Memory for VMs, in MiB. null means four fifths of this host's memory.";
    };

    labels = lib.mkOption {
      type = lib.types.attrsOf lib.types.str;
      default = { };
      example = {
        zone = "attic";
      };
      description = "Labels of this host, for VMs that require them.";
    };

    inviteFile = lib.mkOption {
      type = lib.types.nullOr lib.types.path;
      default = null;
      example = "/run/keys/blixard";
      description = ''
        File with the line `BLIXARD_JOIN=INVITE`, with an invite from `blixard cluster invite`. Only the first start of
        a new member needs it.
      '';
    };

    openFirewall = lib.mkOption {
      type = lib.types.bool;
      default = false;
      description = "Open the port of `bind`.";
    };

    log = lib.mkOption {
      type = lib.types.str;
      default = "info";
      description = "Log level, or a level for each module, such as `info,blixard::net=debug`.";
    };

    extraFlags = lib.mkOption {
      type = lib.types.listOf lib.types.str;
      default = [ ];
      example = [ "--log-format=json" ];
      description = "Additional flags for `blixard node`.";
    };
  };

  config = lib.mkIf cfg.enable {
    environment.systemPackages = [ cfg.package ];

    networking.firewall.allowedTCPPorts = lib.mkIf cfg.openFirewall [
      (lib.toInt (lib.last (lib.splitString ":" cfg.bind)))
    ];

    services.udev.extraRules = lib.mkIf (cfg.watchdog != null) ''
      KERNEL=="watchdog*", GROUP="blixard", MODE="0660"
    '';

    boot.kernelModules = lib.mkIf cfg.taps [ "tun" ];

    users.users = {
      blixard = {
        isSystemUser = true;
        group = "blixard";
        home = cfg.dataDir;
      };
      # microvm.nix creates taps for this user.
      microvm = lib.mkIf (cfg.taps && offers "microvm-nix") {
        isSystemUser = true;
        group = "kvm";
      };
    };
    users.groups.blixard = { };

    systemd.tmpfiles.rules = lib.mkIf (cfg.dataDir != home) [ "d ${cfg.dataDir} 0700 blixard blixard -" ];

    systemd.services.blixard = {
      description = "Blixard node ${toString cfg.nodeId}";
      wantedBy = [ "multi-user.target" ];
      wants = [ "network-online.target" ];
      after = [
        "network-online.target"
      ]
      ++ lib.optional hasTailscale "tailscaled.service"
      ++ lib.optional (offers "microvm-nix") "nix-daemon.socket";

      path =
        lib.optionals (offers "qemu") [
          pkgs.qemu_kvm
          pkgs.passt
          pkgs.gnupg
        ]
        ++ lib.optional (offers "cloud-hypervisor") pkgs.cloud-hypervisor
        ++ lib.optionals (offers "microvm-nix") [
          config.nix.package
          pkgs.git
          pkgs.openssh
        ];

      environment = {
        BLIXARD_LOG = cfg.log;
      }
      // lib.optionalAttrs (offers "microvm-nix") {
        # Only the Nix daemon can write to the store.
        NIX_REMOTE = "daemon";
        BLIXARD_NIX_TIMEOUT = cfg.microvmNix.timeout;
      }
      // lib.optionalAttrs (cfg.microvmNix.base != null) {
        BLIXARD_NIX_BASE = cfg.microvmNix.base;
      };

      # Always restart the daemon. Otherwise the host's VMs move to other hosts.
      unitConfig.StartLimitIntervalSec = 0;
      # VMs survive a switch to another system, because the next daemon adopts them.
      restartIfChanged = true;
      stopIfChanged = false;

      serviceConfig = {
        ExecStart = utils.escapeSystemdExecArgs ([ "${cfg.package}/bin/blixard" "node" ] ++ arguments);
        EnvironmentFile = lib.mkIf (cfg.inviteFile != null) "-${cfg.inviteFile}";
        User = "blixard";
        Group = "blixard";
        SupplementaryGroups = [ "kvm" ];
        StateDirectory = lib.mkIf (cfg.dataDir == home) "blixard";
        StateDirectoryMode = "0700";
        # For the socket that commands on this host use.
        RuntimeDirectory = "blixard";
        RuntimeDirectoryPreserve = "restart"; # it has the secrets of running VMs
        # Nix unpacks flakes in /tmp.
        ReadWritePaths = [ "/tmp" ] ++ lib.optional (cfg.dataDir != home) cfg.dataDir;

        # Do not kill the supervisors of VMs: the next daemon adopts them. Without a daemon, they
        # kill their VMs when the lease ends.
        KillMode = "process";
        # If the kernel kills a VM because memory is full, the daemon and all other VMs keep
        # running.
        OOMPolicy = "continue";
        # VMs may have their own cgroups below that of the service.
        Delegate = true;
        TasksMax = "infinity";
        LimitNOFILE = 1048576;
        # After SIGTERM, a leader transfers its leadership, which takes up to 3 s.
        TimeoutStopSec = 15;
        Restart = "always";
        RestartSec = 1;
        # Exit codes for wrong arguments, and for a node that the cluster refuses.
        RestartPreventExitStatus = [
          2
          3
        ];

        # Only the devices that hypervisors need.
        DevicePolicy = "closed";
        DeviceAllow = [
          "/dev/kvm rw"
          "/dev/net/tun rw"
          "/dev/vhost-net rw"
          "/dev/vhost-vsock rw"
        ]
        ++ lib.optional (cfg.watchdog != null) "${cfg.watchdog} rw";
        AmbientCapabilities = if cfg.taps then [ "CAP_NET_ADMIN" ] else "";
        CapabilityBoundingSet = if cfg.taps then [ "CAP_NET_ADMIN" ] else "";

        # docs/operate/reference/service.md explains what is not restricted.
        LockPersonality = true;
        NoNewPrivileges = true;
        PrivateMounts = true;
        ProtectClock = true;
        ProtectHome = true;
        ProtectHostname = true;
        ProtectKernelLogs = true;
        ProtectKernelModules = true;
        ProtectKernelTunables = true;
        ProtectProc = "invisible";
        ProtectSystem = "strict";
        RestrictAddressFamilies = [
          "AF_INET"
          "AF_INET6"
          "AF_NETLINK"
          "AF_UNIX"
          "AF_VSOCK"
        ];
        # passt isolates itself with these.
        RestrictNamespaces = [
          "ipc"
          "mnt"
          "pid"
          "user"
          "uts"
        ];
        RestrictRealtime = true;
        RestrictSUIDSGID = true;
        SystemCallArchitectures = "native";
        SystemCallErrorNumber = "EPERM";
        # passt mounts a root of its own. QEMU and passt then filter their system calls further.
        SystemCallFilter = [
          "@system-service"
          "@mount"
          "seccomp"
        ];
        UMask = "0077";
      };
    };
  };
}
