# A microVM, as a NixOS module with the options of microvm.nix:
#
#   blixard vm create --name web --config examples/microvm.nix --memory 512MiB
#   blixard vm start web
#
# The cluster stores this text, and each host with nix can build it. Name, vCPUs and memory are
# those of the VM. The module can set less than the VM has, but not more.
{ pkgs, ... }:
{
  microvm = {
    hypervisor = "qemu";
    interfaces = [
      {
        type = "user";
        id = "usernet";
        mac = "02:00:00:00:00:01";
      }
    ];
    # Created at the first start, in the VM's folder on its host. From then on, the VM starts only
    # on the host that has it.
    volumes = [
      {
        image = "data.img";
        mountPoint = "/var/lib/web";
        size = 256;
      }
    ];
  };

  services.nginx = {
    enable = true;
    virtualHosts.default.locations."/".return = "200 'Hello from a microVM'";
  };
  networking.firewall.allowedTCPPorts = [ 80 ];

  # Log in on the console (`blixard vm console web`).
  services.getty.autologinUser = "root";
  environment.systemPackages = [ pkgs.htop ];
  system.stateVersion = "25.11";
}
