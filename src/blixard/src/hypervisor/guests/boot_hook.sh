# Runs in the guest at each boot, before its SSH server starts. Blixard sets the variables above.
umask 022

touch /etc/environment
sed -i '/^# Blixard: begin$/,/^# Blixard: end$/d' /etc/environment
if [ -n "$environment" ]; then
    printf '# Blixard: begin\n%s# Blixard: end\n' "$environment" >>/etc/environment
fi

mkdir -p /etc/ssh/sshd_config.d
cd /etc/ssh || exit
(umask 077 && printf '%s' "$host_key" >blixard_host_key)
printf '%s\n' "$authority" >blixard_user_ca.pub
printf '%s\n' "$sshd_config" >sshd_config.d/00-blixard.conf
if [ -f sshd_config ] && ! grep -qi '^Include.*sshd_config\.d' sshd_config; then
    sed -i '1i Include /etc/ssh/sshd_config.d/*.conf' sshd_config
fi
