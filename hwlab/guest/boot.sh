#!/bin/sh
# First thing a lab host does: become the host that the kernel command line describes.
#
#   hwlab.nic=vec                                    how the kernel names its interfaces: vec0, vec1, …
#   hwlab.net=mgmt,10.77.0.11/24;lan,10.77.1.11/24   what they are to be, in that order
#   hwlab.switched=clients                           the interface that can lose its carrier
#   hwlab.initiator=iqn.…                            iSCSI initiator name of a node
#   hwlab.hostid=UUID                                NVMe host id, which also gives the host's NQN
#   hwlab.key=BASE64                                 ssh key that may log in
#
# Shell built-ins and one `ip -batch`: a fork costs about 30 ms in a guest.
set -eu

nic=
net=
switched=
initiator=
hostid=
read -r cmdline </proc/cmdline
for item in $cmdline; do
    case $item in
    hwlab.nic=*) nic=${item#*=} ;;
    hwlab.net=*) net=${item#*=} ;;
    hwlab.switched=*) switched=${item#*=} ;;
    hwlab.initiator=*) initiator=${item#*=} ;;
    hwlab.hostid=*) hostid=${item#*=} ;;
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

index=0
IFS=';'
{
    echo "link set lo up"
    for pair in $net; do
        name=${pair%,*}
        if [ "$name" = "$switched" ]; then
            # An emulated NIC always has a carrier. A veth loses it when its peer, a port of a bridge, goes down.
            read -r mac <"/sys/class/net/$nic$index/address"
            echo "link add $name-switch type bridge forward_delay 0 stp_state 0 mcast_snooping 0"
            echo "link add $name address 06:${mac#*:} type veth peer name $name-port"
            echo "link set $nic$index master $name-switch up"
            echo "link set $name-port master $name-switch up"
            echo "link set $name-switch arp off up"
        else
            echo "link set $nic$index name $name"
        fi
        echo "address add ${pair#*,} dev $name"
        echo "link set $name up"
        index=$((index + 1))
    done
} | ip -batch -
