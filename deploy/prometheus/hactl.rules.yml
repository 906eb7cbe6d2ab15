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
          summary: "No node reports quorum: no volume is served, or no hactld answers"
          action: "Start the nodes that are off, and restore the network between them. Mount a volume to see whether it is served."
      - alert: HactlVolumeDown
        expr: >
          max by (cluster, volume) (hactl_volume_down and on (cluster, instance) hactl_quorum > 0) > 0
          or max by (cluster) (max_over_time(up{job="hactl"}[20s])) == 0
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "{{ with $labels.volume }}Volume {{ . }} is started, but no node serves it{{ else }}No hactld answers: the state of the volumes is unknown{{ end }}"
          action: "Run `hactl status` on any node. It lists why each node cannot take the volume."
      - alert: HactlVolumeUnusable
        # A slow failover raises HactlVolumeDown, and a grace period has a limit of its own.
        expr: max by (cluster, volume, cause) (hactl_volume_fault{cause!="delayed"} and on (cluster, instance) hactl_quorum > 0) > 0
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "Clients cannot use volume {{ $labels.volume }}; the cause is: {{ $labels.cause }}"
          action: "Run `hactl status` on any node. It explains the cause."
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
          action: "Run `hactl status`. If the volume is served, check the network between the clients and its floating IP."
      - alert: HactlTakeover
        expr: max by (cluster, volume) (increase(hactl_takeovers_total{cause="failure", result="serving"}[5m])) > 0
        labels: {severity: info}
        annotations:
          summary: "Volume {{ $labels.volume }} failed over and is served again"
          action: "Run `hactl history`: it shows which node failed, and how long clients waited."
      - alert: HactlNoBackup
        expr: max by (cluster, volume) (hactl_volume_backup_ready) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Volume {{ $labels.volume }} has no backup node that is ready"
          action: "Run `hactl node list` to see why each node is not ready."
      - alert: HactlMaintenance
        # `make reference` generates this condition.
        expr: max by (cluster) (hactl_problem_since_seconds{code="maintenance"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Maintenance mode is on, so no volume fails over"
          action: "Run `hactl maintenance off` when the work is done. `hactl status` shows who switched it on."
      - alert: HactlPathLost
        expr: max by (cluster, node) (hactl_volume_paths{state="lost"}) > 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} lost a path to a disk"
          action: "Run `hactl status` to see the path and its volumes. They are still served, but another fault may cause a failover."
      - alert: HactlMirrorDegraded
        expr: max by (cluster, volume) (hactl_volume_mirror_disks{state="lost"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The mirror of volume {{ $labels.volume }} is degraded"
          action: "Run `hactl status` to see whether the disk is resynchronizing or missing."
      - alert: HactlMirrorLegSick
        expr: max by (cluster, volume, host, device, reason) (hactl_volume_sick_leg) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Disk {{ $labels.device }}{{ with $labels.host }} of {{ . }}{{ end }} in volume {{ $labels.volume }}: {{ $labels.reason }}"
          action: "Run `hactl status` for the next step, and check that disk."
      - alert: HactlMirrorLegsDiffer
        expr: max by (cluster, volume) (hactl_volume_differing_bytes) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The legs of volume {{ $labels.volume }} have different data"
          action: "Run `hactl volume compare` again, and check both disks."
      - alert: HactlWitnessLost
        expr: min by (cluster) (hactl_witness_reachable) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A node cannot read the quorum witness"
          action: "Run `hactl witness show` on each node. If half of the nodes fail now, the others may stop serving."
      - alert: HactlNodeOverdue
        expr: min by (cluster, node) (hactl_node_alive and on (cluster, instance) hactl_quorum > 0) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} is unreachable"
          action: "Check the host and its network. It rejoins as a backup node automatically."
      - alert: HactlNodeUnfit
        expr: max by (cluster, node) (hactl_node_unfit) > 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} cannot write to its state directory or start its helper programs"
          action: "`hactl status` shows the error. Free up space in /var/lib/hactl, repair that file system, or reinstall hactl."
      - alert: HactlNodeCannotVote
        # The value is the number of votes beyond a majority.
        expr: >
          (max by (cluster, node) (hactl_node_cannot_vote and on (cluster, instance) hactl_quorum > 0) > 0)
          * on (cluster) group_left min by (cluster) (hactl_spare_votes and on (cluster, instance) hactl_quorum > 0)
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} cannot vote{{ if eq $value 0.0 }}: one more failure stops all volumes{{ else if lt $value 0.0 }}: no volume can fail over{{ end }}"
          action: "Repair the file system of /var/lib/hactl on that node, and restart no other node until then. `hactl status` shows how many failures the cluster still survives."
      - alert: HactlVolumeFull
        # `make reference` generates this condition.
        expr: min by (cluster, volume) (hactl_volume_free_bytes / hactl_volume_size_bytes) < 0.05 or min by (cluster, volume) (hactl_volume_files_free) < 1000 or min by (cluster, volume) (hactl_volume_files_free / hactl_volume_files) < 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Volume {{ $labels.volume }} is almost full"
          action: "Delete files from a client, or enlarge its disks and run `hactl volume grow {{ $labels.volume }}`."
      - alert: HactlQuotaAlmostReached
        # `make reference` generates this condition.
        expr: max by (cluster, volume) (hactl_problem_since_seconds{code="quota-almost-reached"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "An export or a user of volume {{ $labels.volume }} is near a quota"
          action: "Run `hactl volume usage {{ $labels.volume }}`, and delete files or raise the quota."
      - alert: HactlFileSystemErrors
        # `make reference` generates this condition.
        expr: max by (cluster, volume) (hactl_problem_since_seconds{code="file-system-errors"})
        labels: {severity: warning}
        annotations:
          summary: "The file system of volume {{ $labels.volume }} has recorded errors"
          action: "Read the kernel log of the primary, and schedule `hactl volume check {{ $labels.volume }}`."
      - alert: HactlExerciseFailed
        expr: max by (cluster, kind, volume) (hactl_exercise_failed) > 0
        labels: {severity: warning}
        annotations:
          summary: "The scheduled exercise ({{ $labels.kind }}) of volume {{ $labels.volume }} found a fault"
          action: "Run `hactl status` on the reporting node to see which path or node failed. The volume is still served."
      - alert: HactlSnapshotOld
        # `make reference` generates this condition.
        expr: max by (cluster, volume) (hactl_problem_since_seconds{code="snapshot-old"})
        labels: {severity: warning}
        annotations:
          summary: "The newest snapshot of volume {{ $labels.volume }} is older than two days"
          action: "Run `hactl volume show {{ $labels.volume }}` to see the schedule, and why a snapshot has failed."
      - alert: HactlSnapshotsEvicted
        # `make reference` generates this condition.
        expr: time() - max by (cluster, volume) (hactl_volume_snapshot_evicted_seconds) < 86400
        labels: {severity: warning}
        annotations:
          summary: "Snapshots of volume {{ $labels.volume }} were removed for lack of space"
          action: "Find out which client changes so much data. Then grow the volume, or keep fewer snapshots."
      - alert: HactlBackupOld
        # `make reference` generates this condition.
        expr: time() - max by (cluster, volume, kind) (hactl_volume_backup_success_seconds) > 172800 unless time() - max by (cluster, volume, kind) (hactl_volume_backup_success_seconds) <= max by (cluster, volume, kind) (hactl_volume_backup_limit_seconds)
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.kind }} backup of volume {{ $labels.volume }} has not succeeded for two days"
          action: "Run `journalctl -u hactl-backup@{{ $labels.volume }} -u hactl-offsite@{{ $labels.volume }}` on its primary."
      - alert: HactlNodeProblems
        expr: max by (cluster) (hactl_problems and on (cluster, instance) hactl_quorum > 0) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "hactl reports cluster-wide problems"
          action: "Run `hactl status`. It lists each problem, such as a faulty fence agent or an unusable disk, and what to do."
