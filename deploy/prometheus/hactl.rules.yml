# Alert rules for hactl. Each fires on a change of state that somebody must know of. The mail (alertmanager.yml) says what to
# do, and names the page of docs/runbooks/ that is called like the alert.
#
# A node without quorum knows nothing of the others: where one node's word is enough, only those with quorum are asked.
groups:
  - name: hactl
    rules:
      - alert: HactlNoQuorum
        # The second half: what nobody reports raises no other alert.
        expr: avg by (cluster) (hactl_quorum) < 0.5 or max by (cluster) (max_over_time(up{job="hactl"}[20s])) == 0
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "No node reports a majority: nothing is served, or no hactld answers"
          action: "Start the nodes that are off, and restore the network between them. Mount a volume to see whether it is served."
      - alert: HactlVolumeDown
        expr: >
          max by (cluster, volume) (hactl_volume_down and on (cluster, instance) hactl_quorum > 0) > 0
          or max by (cluster) (max_over_time(up{job="hactl"}[20s])) == 0
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "{{ with $labels.volume }}Volume {{ . }} is wanted, but nobody serves it{{ else }}No hactld answers: whether volumes are served is not known{{ end }}"
          action: "Run `hactl status` on any node: under Wrong it lists why each node cannot take the volume."
      - alert: HactlVolumeUnusable
        # A slow failover raises HactlVolumeDown, and a grace period has a limit of its own.
        expr: max by (cluster, volume, cause) (hactl_volume_fault{cause!="delayed"} and on (cluster, instance) hactl_quorum > 0) > 0
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "Clients cannot use volume {{ $labels.volume }}; the cause is: {{ $labels.cause }}"
          action: "Run `hactl status` on any node. It explains the cause under Wrong."
      - alert: HactlVolumeRepaired
        expr: max by (cluster, node, volume, cause) (increase(hactl_volume_repairs_total[5m])) > 0
        labels: {severity: info}
        annotations:
          summary: "Node {{ $labels.node }} repaired the service of volume {{ $labels.volume }}; the cause was: {{ $labels.cause }}"
          action: "Run `journalctl -t hactld -g fault=` on that node, and find out what changed the service."
      - alert: HactlProbeFailing
        expr: min by (cluster, volume) (hactl_probe_success_age_seconds) > 60
        labels: {severity: critical}
        annotations:
          summary: "No probe can use volume {{ $labels.volume }}"
          action: "Run `hactl status`: if the volume is served, look at the network between clients and its address."
      - alert: HactlTakeover
        expr: max by (cluster, volume) (increase(hactl_takeovers_total{cause="failure", result="serving"}[5m])) > 0
        labels: {severity: info}
        annotations:
          summary: "Volume {{ $labels.volume }} was taken over after a failure, and is served"
          action: "Run `hactl history`: it shows which node failed, and how long clients waited."
      - alert: HactlNoBackup
        expr: max by (cluster, volume) (hactl_volume_backup_ready) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Volume {{ $labels.volume }} has no node that could take it over"
          action: "Run `hactl node list`: each node that is not ready says why."
      - alert: HactlPathLost
        expr: max by (cluster, node) (hactl_volume_paths{state="lost"}) > 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} lost a path to a disk"
          action: "Run `hactl status`: it lists the path, and the volumes. They are served; the next fault may move them."
      - alert: HactlMirrorDegraded
        expr: max by (cluster, volume) (hactl_volume_mirror_disks{state="lost"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The mirror of volume {{ $labels.volume }} lacks a disk"
          action: "Run `hactl status`: is the disk being brought up to date, or is it gone?"
      - alert: HactlWitnessLost
        expr: min by (cluster) (hactl_witness_reachable) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A node cannot read the witness"
          action: "Run `hactl witness show` on each node. If half of the nodes fail now, the others may stop serving."
      - alert: HactlNodeOverdue
        expr: min by (cluster, node) (hactl_node_alive and on (cluster, instance) hactl_quorum > 0) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} is not heard"
          action: "Look at the host and its network. It comes back as a backup by itself."
      - alert: HactlNodeUnfit
        expr: max by (cluster, node) (hactl_node_unfit) > 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} can take over nothing: its state directory takes no writes"
          action: "Free space in /var/lib/hactl there, or repair its file system. `hactl node list` has the error."
      - alert: HactlVolumeFull
        expr: >
          min by (cluster, volume) (hactl_volume_free_bytes / hactl_volume_size_bytes) < 0.05
          or min by (cluster, volume) (hactl_volume_files_free) < 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Volume {{ $labels.volume }} is almost full"
          action: "Delete files from a client, or enlarge its disks and run `hactl volume grow {{ $labels.volume }}`."
      - alert: HactlFileSystemErrors
        expr: max by (cluster, volume) (hactl_volume_file_system_errors) > 0
        labels: {severity: warning}
        annotations:
          summary: "The file system of volume {{ $labels.volume }} has recorded errors"
          action: "Look at the kernel log of the node that serves it, and plan `hactl volume check {{ $labels.volume }}`."
      - alert: HactlExerciseFailed
        expr: max by (cluster, kind, volume) (hactl_exercise_failed) > 0
        labels: {severity: warning}
        annotations:
          summary: "The scheduled exercise ({{ $labels.kind }}) of volume {{ $labels.volume }} found a fault"
          action: "Run `hactl status` on the node that reports it: under Wrong it says which path or node. The volume is served."
      - alert: HactlSnapshotOld
        expr: max by (cluster, volume) (hactl_volume_snapshot_age_seconds) > 2 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The newest snapshot of volume {{ $labels.volume }} is older than two days"
          action: "Run `journalctl -u hactl-snapshot@{{ $labels.volume }}` on the nodes. If nobody needs the snapshot, remove it: it slows writes down."
      - alert: HactlNodeProblems
        expr: max by (cluster) (hactl_problems and on (cluster, instance) hactl_quorum > 0) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "hactl lists problems of the whole cluster"
          action: "Run `hactl status`: under Wrong it lists them, each with what to do (a fence agent that is not fit, a disk that is not used)."
