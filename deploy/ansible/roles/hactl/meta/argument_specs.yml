---
argument_specs:
  main:
    short_description: Install hactl, form a cluster, and declare its volumes and exports.
    options:
      hactl_cluster:
        description: Name of the cluster.
        type: str
        required: true
      hactl_nodes:
        description: All nodes of the cluster. The play must run on exactly these hosts.
        type: list
        elements: dict
        required: true
        options:
          name:
            description: Host name of the node, without its domain.
            type: str
            required: true
          number:
            description: Node number from 1 to 4095. Never change it or give it to another host.
            type: int
            required: true
          addresses:
            description: One address for each heartbeat link, in the same order on all nodes.
            type: list
            elements: str
            required: true
      hactl_package:
        description: Path of the Debian package on the control node. Only hosts without hactl get it.
        type: str
        required: true
      hactl_extra_packages:
        description: Further Debian packages, such as lvm2 or xfsprogs. Those for local disks are added automatically.
        type: list
        elements: str
      hactl_init_options:
        description: Further arguments of `hactl init`, such as --metrics-port=9747. They apply only to a new cluster.
        type: list
        elements: str
      hactl_doctor_fails_on:
        description: The kinds of findings of `hactl doctor` that fail the play. All findings are printed.
        type: list
        elements: str
        choices: [error, warning, note]
      hactl_volumes:
        description: Volumes to create or change. Other volumes are left alone.
        type: list
        elements: dict
        options:
          name:
            description: Name of the volume.
            type: str
            required: true
          disks:
            description: Empty disks to format, as WWIDs or as NODE:DEVICE. They apply only to a new volume.
            type: list
            elements: str
            required: true
          witness:
            description: Mirror witness, which is a disk or the third node. It applies only to a new volume.
            type: str
          address:
            description: Floating IP with its prefix length. After a change, the old one stays until you drop it.
            type: str
            required: true
          add_options:
            description: >-
              Further arguments of `hactl volume add`, such as --fs=xfs and --accept-risk. They apply only to a new
              volume, except that --accept-risk also allows the first export of an XFS volume.
            type: list
            elements: str
          settings:
            description: Arguments that both `hactl volume add` and `hactl volume set` accept, such as --threads=16.
            type: list
            elements: str
          snapshots:
            description: Snapshot schedule, such as "hourly=24 daily=14". A new volume then gets the snapshot layer.
            type: str
          exports:
            description: One or more lines as in exports(5), which replace all exports. Omit it to leave them alone.
            type: list
            elements: str
