---
argument_specs:
  main:
    short_description: Install hactl, form a cluster, and declare its volumes, backups and notifications.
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
      hactl_notifications:
        description: Where messages go, as with `hactl notify set`. {} turns them off. Omit it to leave them alone.
        type: dict
        options:
          mail:
            description: Recipients of mail.
            type: list
            elements: str
          sender:
            description: Sender of mail.
            type: str
          smtp:
            description: Mail server, as HOST or HOST:PORT. Without it, each node uses its sendmail.
            type: str
          tls:
            description: How the connection to the mail server is encrypted.
            type: str
            choices: [starttls, implicit, none]
          user:
            description: User name for the mail server.
            type: str
          password:
            description: Password of that user.
            type: str
            no_log: true
          webhook:
            description: URL to which each message is posted.
            type: str
            no_log: true
          heartbeat:
            description: URL that is requested every minute.
            type: str
            no_log: true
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
          protection:
            description: Which snapshots are kept although space runs out. It is "adaptive", or a number of days.
            type: str
          exports:
            description: >-
              One or more lines as in exports(5), which replace all exports and their quotas. The option quota=SIZE
              limits an export. Omit the list to leave the exports alone.
            type: list
            elements: str
          backups:
            description: The destinations of backups. A kind that is missing is removed. Omit it to leave both alone.
            type: dict
            options:
              restic:
                description: Settings of `hactl volume backup set-restic`.
                type: dict
                options:
                  repository:
                    description: The repository. If its URL has a password, set RESTIC_REPOSITORY in environment instead.
                    type: str
                  password:
                    description: Password of the repository.
                    type: str
                    no_log: true
                  environment:
                    description: Variables for restic, such as the keys of a cloud. A value may not contain an apostrophe.
                    type: dict
                    no_log: true
                  forget:
                    description: Policy for `restic forget`, such as "--keep-daily 14". Without it, all backups are kept.
                    type: str
                  ssh_key: &ssh_key
                    description: Contents of a private SSH key without a passphrase.
                    type: str
                    no_log: true
                  known_hosts: &known_hosts
                    description: Lines of known_hosts for the destination.
                    type: str
                  at: &at
                    description: Time of day in UTC, such as "01:30". Without its quotation marks, YAML may read a number.
                    type: str
                  every: &every
                    description: Interval between runs, such as 1d.
                    type: str
              offsite:
                description: Settings of `hactl volume backup set-offsite`.
                type: dict
                options:
                  hosts:
                    description: The servers of another cluster, or one host with a directory, as [USER@]HOST[:PORT].
                    type: list
                    elements: str
                    required: true
                  directory:
                    description: Ordinary directory for the copies, on a host without hactl.
                    type: str
                  target_volume:
                    description: Volume of the second cluster, if it has another name.
                    type: str
                  keep:
                    description: Number of copies.
                    type: int
                  ssh_key: *ssh_key
                  known_hosts: *known_hosts
                  at: *at
                  every: *every
