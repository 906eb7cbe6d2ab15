#!/bin/sh
# Prepares a stock host: systemd-networkd manages the interfaces that boot.sh named.
set -eu

mkdir -p /run/systemd/network

read -r cmdline </proc/cmdline
for item in $cmdline; do
    case $item in hwlab.net=*) net=${item#*=} ;; esac
done
IFS=';'
for pair in $net; do
    printf '[Match]\nName=%s\n[Network]\nAddress=%s\n' "${pair%,*}" "${pair#*,}" >"/run/systemd/network/${pair%,*}.network"
done
