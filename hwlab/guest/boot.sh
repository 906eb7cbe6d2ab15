#!/bin/sh
# First thing a lab host does: become the host that the kernel command line describes.
#
#   hwlab.nic=vec                                    how the kernel names its interfaces: vec0, vec1, …
#   hwlab.net=mgmt,10.77.0.11/24;lan,10.77.1.11/24   what they are to be, in that order; the address may be empty
#   hwlab.switched=clients                           the interface that can lose its carrier
#   hwlab.bonded=lan,42                              the interface that is a VLAN on a bond, and its VLAN ID
#   hwlab.routes=default,10.77.1.1;…                 destinations and their gateways
#   hwlab.role=router                                the host forwards packets
#   hwlab.initiator=iqn.…                            iSCSI initiator name of a node
#   hwlab.queue=120                                  seconds for which I/O waits for a lost iSCSI target
#   hwlab.nopings                                    an iSCSI session survives a silent target
#   hwlab.standby=2                                  the portal that is on ALUA standby
#   hwlab.hostid=UUID                                NVMe host id, which also gives the host's NQN
#   hwlab.modules=DIRECTORY                          the kernel's modules on the machine below, if the image lacks them
#   hwlab.key=BASE64                                 ssh key that may log in
#
# Shell built-ins and one `ip -batch`: a fork costs about 30 ms in a guest.
set -eu

nic=
net=
switched=
bonded=
routes=
initiator=
hostid=
read -r cmdline </proc/cmdline
for item in $cmdline; do
    case $item in
    hwlab.nic=*) nic=${item#*=} ;;
    hwlab.net=*) net=${item#*=} ;;
    hwlab.switched=*) switched=${item#*=} ;;
    hwlab.bonded=*) bonded=${item#*=} ;;
    hwlab.routes=*) routes=${item#*=} ;;
    hwlab.role=router) echo 1 | tee /proc/sys/net/ipv[46]/conf/all/forwarding ;;
    hwlab.initiator=*) initiator=${item#*=} ;;
    hwlab.queue=*)
        sed -i "s/replacement_timeout = .*/replacement_timeout = ${item#*=}/; s/Time2Wait = .*/Time2Wait = 0/" \
            /etc/iscsi/iscsid.conf
        sed -i "s/no_path_retry .*/no_path_retry ${item#*=}/" /etc/multipath.conf
        ;;
    hwlab.nopings) sed -i "/noop_out/s/= .*/= 0/" /etc/iscsi/iscsid.conf ;;
    hwlab.standby=*) sed -i "s/policy multibus/policy group_by_prio/; s/prio const/prio alua/" /etc/multipath.conf ;;
    hwlab.hostid=*) hostid=${item#*=} ;;
    hwlab.modules=*) LIBMOUNT_FORCE_MOUNT2=always mount -t hostfs -o "ro,${item#*=}" none /lib/modules ;;
    hwlab.key=*) echo "ssh-ed25519 ${item#*=}" >/root/.ssh/authorized_keys ;;
    esac
done

if [ -n "$initiator" ]; then
    echo "InitiatorName=$initiator" >/etc/iscsi/initiatorname.iscsi
fi

if [ -n "$hostid" ]; then
    [ -d /etc/nvme ] || mkdir /etc/nvme
    echo "$hostid" >/etc/nvme/hostid
    echo "nqn.2014-08.org.nvmexpress:uuid:$hostid" >/etc/nvme/hostnqn
fi

# An emulated NIC always has a carrier. A veth loses it when its peer, a port of a bridge, goes down.
add_switch() {
    read -r mac <"/sys/class/net/$nic$index/address"
    echo "link add $name-switch type bridge forward_delay 0 stp_state 0 mcast_snooping 0"
    echo "link set $nic$index master $name-switch up"
    echo "link set $name-switch arp off up"
}

plug() {
    echo "link add $1 address $2:${mac#*:} type veth peer name $1-port"
    echo "link set $1-port master $name-switch up"
}

index=0
IFS=';'
{
    echo "link set lo up"
    for pair in $net; do
        name=${pair%,*}
        if [ "$name" = "$switched" ]; then
            add_switch
            plug "$name" 06
        elif [ "$name" = "${bonded%,*}" ]; then
            add_switch
            plug "$name-a" 06
            plug "$name-b" 0a
            echo "link add $name-bond type bond mode active-backup miimon 100"
            echo "link set $name-a master $name-bond"
            echo "link set $name-b master $name-bond"
            echo "link set $name-bond up"
            echo "link add $name link $name-bond type vlan id ${bonded#*,}"
        else
            echo "link set $nic$index name $name"
        fi
        if [ -n "${pair#*,}" ]; then echo "address add ${pair#*,} dev $name"; fi
        echo "link set $name up"
        index=$((index + 1))
    done
    for pair in $routes; do
        echo "route add ${pair%,*} via ${pair#*,}"
    done
} | ip -batch -

# Heavy network I/O overflows the signal stack of User-Mode Linux 6.1, unless threads receive the packets. They get
# real-time priority, because the interrupts that they replace could not be starved either.
read -r release </proc/sys/kernel/osrelease
if [ "$nic" = vec ] && [ "${release#6.1.}" != "$release" ]; then
    for setting in /sys/class/net/*/threaded; do
        echo 1 2>/dev/null >"$setting" || true
    done
    for process in /proc/[0-9]*; do
        if read -r name 2>/dev/null <"$process/comm" && [ "${name#napi/}" != "$name" ]; then
            chrt --fifo --pid 50 "${process#/proc/}"
        fi
    done
fi
