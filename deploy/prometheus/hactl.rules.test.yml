# `promtool test rules deploy/prometheus/hactl.rules.test.yml`: each alert fires when it should, and only then.
rule_files: [hactl.rules.yml]
evaluation_interval: 5s
tests:
  - name: a cluster in which all is well
    interval: 5s
    input_series:
      - {series: 'hactl_volume_down{volume="v1", instance="n1"}', values: "0x60"}
      - {series: 'hactl_volume_backup_ready{volume="v1", instance="n1"}', values: "1x60"}
      - {series: 'hactl_node_alive{node="n2", instance="n1"}', values: "1x60"}
      - {series: 'hactl_node_unfit{node="n2", instance="n1"}', values: "0x60"}
      - {series: 'hactl_quorum{instance="n1"}', values: "1x60"}
      - {series: 'hactl_problems{instance="n1"}', values: "0x60"}
      - {series: 'hactl_exercise_failed{kind="reads", volume="v1", instance="n1"}', values: "0x60"}
      - {series: 'up{job="hactl", instance="n1"}', values: "1x60"}
      - {series: 'hactl_volume_paths{node="n1", volume="v1", state="good", instance="n1"}', values: "2x60"}
      - {series: 'hactl_volume_paths{node="n1", volume="v1", state="lost", instance="n1"}', values: "0x60"}
      - {series: 'hactl_volume_mirror_disks{node="n1", volume="v1", state="lost", instance="n1"}', values: "0x60"}
      - {series: 'hactl_witness_reachable{instance="n1"}', values: "1x60"}
      - {series: 'hactl_volume_size_bytes{volume="v1", instance="n1"}', values: "1000x60"}
      - {series: 'hactl_volume_free_bytes{volume="v1", instance="n1"}', values: "500x60"}
      - {series: 'hactl_volume_files_free{volume="v1", instance="n1"}', values: "5000x60"}
      - {series: 'hactl_takeovers_total{volume="v1", cause="failure", result="serving", instance="n1"}', values: "3x60"}
      - {series: 'hactl_takeovers_total{volume="v1", cause="move", result="serving", instance="n1"}', values: "0x30 1x30"}
    alert_rule_test:
      - {eval_time: 5m, alertname: HactlTakeover}
      - {eval_time: 5m, alertname: HactlPathLost}
      - {eval_time: 5m, alertname: HactlMirrorDegraded}
      - {eval_time: 5m, alertname: HactlMirrorLegSick}
      - {eval_time: 5m, alertname: HactlMirrorLegsDiffer}
      - {eval_time: 5m, alertname: HactlWitnessLost}
      - {eval_time: 5m, alertname: HactlVolumeFull}
      - {eval_time: 5m, alertname: HactlQuotaAlmostReached}
      - {eval_time: 5m, alertname: HactlFileSystemErrors}
      - {eval_time: 5m, alertname: HactlVolumeDown}
      - {eval_time: 5m, alertname: HactlNoBackup}
      - {eval_time: 5m, alertname: HactlNodeOverdue}
      - {eval_time: 5m, alertname: HactlNodeUnfit}
      - {eval_time: 5m, alertname: HactlNoQuorum}
      - {eval_time: 5m, alertname: HactlNodeProblems}
      - {eval_time: 5m, alertname: HactlExerciseFailed}

  - name: a volume that nobody serves for longer than a takeover takes
    interval: 5s
    input_series:
      - {series: 'hactl_quorum{instance="n1"}', values: "1x21"}
      - {series: 'hactl_quorum{instance="n2"}', values: "1x21"}
      - {series: 'hactl_volume_down{volume="v1", instance="n1"}', values: "0 1x20"}
      - {series: 'hactl_volume_down{volume="v1", instance="n2"}', values: "0x21"}
      - {series: 'hactl_volume_down{volume="v2", instance="n1"}', values: "0 1 0x20"}
    alert_rule_test:
      - {eval_time: 10s, alertname: HactlVolumeDown}
      - eval_time: 20s
        alertname: HactlVolumeDown
        exp_alerts:
          - exp_labels: {severity: critical, volume: v1}
            exp_annotations:
              summary: "Volume v1 is started, but no node serves it"
              action: "Run `hactl status` on any node. It lists why each node cannot take the volume."

  - name: no backup and a silent node, which not every node sees
    interval: 5s
    input_series:
      - {series: 'hactl_volume_backup_ready{volume="v1", instance="n1"}', values: "0x30"}
      - {series: 'hactl_node_alive{node="n2", instance="n1"}', values: "0x30"}
      - {series: 'hactl_node_alive{node="n2", instance="n3"}', values: "1x30"}
      - {series: 'hactl_quorum{instance="n1"}', values: "1x30"}
      - {series: 'hactl_quorum{instance="n3"}', values: "1x30"}
    alert_rule_test:
      - {eval_time: 30s, alertname: HactlNoBackup}
      - {eval_time: 30s, alertname: HactlNodeOverdue}
      - eval_time: 65s
        alertname: HactlNoBackup
        exp_alerts:
          - exp_labels: {severity: warning, volume: v1}
            exp_annotations:
              summary: "Volume v1 has no backup node that is ready"
              action: "Run `hactl node list` to see why each node is not ready."
      - eval_time: 65s
        alertname: HactlNodeOverdue
        exp_alerts:
          - exp_labels: {severity: warning, node: n2}
            exp_annotations:
              summary: "Node n2 is unreachable"
              action: "Check the host and its network. It rejoins as a backup node automatically."

  - name: a state directory that takes no writes, seen by the other nodes, and one that was full for a moment
    interval: 5s
    input_series:
      - {series: 'hactl_node_unfit{node="n2", instance="n1"}', values: "1x30"}
      - {series: 'hactl_node_unfit{node="n3", instance="n1"}', values: "1 1 0x30"}
    alert_rule_test:
      - {eval_time: 20s, alertname: HactlNodeUnfit}
      - eval_time: 45s
        alertname: HactlNodeUnfit
        exp_alerts:
          - exp_labels: {severity: warning, node: n2}
            exp_annotations:
              summary: "Node n2 cannot write to its state directory or start its helper programs"
              action: "`hactl status` shows the error. Free up space in /var/lib/hactl, repair that file system, or reinstall hactl."

  - name: a node that cannot vote, in clusters of two, three and five nodes
    interval: 5s
    input_series:
      - {series: 'hactl_quorum{cluster="two", instance="n1"}', values: "1x30"}
      - {series: 'hactl_spare_votes{cluster="two", instance="n1"}', values: "-1x30"}
      - {series: 'hactl_node_cannot_vote{cluster="two", node="n1", instance="n1"}', values: "1 1 0x30"}
      - {series: 'hactl_node_cannot_vote{cluster="two", node="n2", instance="n1"}', values: "1x30"}
      - {series: 'hactl_quorum{cluster="three", instance="n1"}', values: "1x30"}
      - {series: 'hactl_spare_votes{cluster="three", instance="n1"}', values: "0x30"}
      - {series: 'hactl_node_cannot_vote{cluster="three", node="n1", instance="n1"}', values: "1 1 0x30"}
      - {series: 'hactl_node_cannot_vote{cluster="three", node="n2", instance="n1"}', values: "1x30"}
      - {series: 'hactl_quorum{cluster="five", instance="n1"}', values: "1x30"}
      - {series: 'hactl_spare_votes{cluster="five", instance="n1"}', values: "1x30"}
      - {series: 'hactl_node_cannot_vote{cluster="five", node="n1", instance="n1"}', values: "1 1 0x30"}
      - {series: 'hactl_node_cannot_vote{cluster="five", node="n2", instance="n1"}', values: "1x30"}
      - {series: 'hactl_quorum{cluster="five", instance="n5"}', values: "0x30"}
      - {series: 'hactl_spare_votes{cluster="five", instance="n5"}', values: "-2x30"}
    alert_rule_test:
      - {eval_time: 20s, alertname: HactlNodeCannotVote}
      - eval_time: 45s
        alertname: HactlNodeCannotVote
        exp_alerts:
          - exp_labels: {severity: warning, cluster: two, node: n2}
            exp_annotations:
              summary: "Node n2 cannot vote: no volume can fail over"
              action: "Repair the file system of /var/lib/hactl on that node, and restart no other node until then. `hactl status` shows how many failures the cluster still survives."
          - exp_labels: {severity: warning, cluster: three, node: n2}
            exp_annotations:
              summary: "Node n2 cannot vote: one more failure stops all volumes"
              action: "Repair the file system of /var/lib/hactl on that node, and restart no other node until then. `hactl status` shows how many failures the cluster still survives."
          - exp_labels: {severity: warning, cluster: five, node: n2}
            exp_annotations:
              summary: "Node n2 cannot vote"
              action: "Repair the file system of /var/lib/hactl on that node, and restart no other node until then. `hactl status` shows how many failures the cluster still survives."

  - name: every hactld is dead or unreachable, and no metric tells of it
    interval: 5s
    input_series:
      - {series: 'up{job="hactl", instance="n1"}', values: "1x12 0x340"}
      - {series: 'up{job="hactl", instance="n2"}', values: "0x352"}
      - {series: 'hactl_quorum{instance="n1"}', values: "1x12 stale"}
      - {series: 'hactl_volume_down{volume="v1", instance="n1"}', values: "0x12 stale"}
      - {series: 'hactl_node_alive{node="n2", instance="n1"}', values: "1x12 stale"}
    alert_rule_test:
      - {eval_time: 1m, alertname: HactlNoQuorum}
      - eval_time: 2m
        alertname: HactlNoQuorum
        exp_alerts: &no_quorum
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "No node reports quorum: no volume is served, or no hactld answers"
              action: "Start the nodes that are off, and restore the network between them. Mount a volume to see whether it is served."
      - {eval_time: 25m, alertname: HactlNoQuorum, exp_alerts: *no_quorum}
      - eval_time: 25m
        alertname: HactlVolumeDown
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "No hactld answers: the state of the volumes is unknown"
              action: "Run `hactl status` on any node. It lists why each node cannot take the volume."

  - name: two clusters without a label; one of them lost its quorum
    interval: 5s
    input_series:
      - {series: 'hactl_quorum{instance="a1"}', values: "1x40"}
      - {series: 'hactl_quorum{instance="b1"}', values: "0x40"}
      - {series: 'hactl_quorum{instance="b2"}', values: "0x40"}
    alert_rule_test:
      - {eval_time: 2m, alertname: HactlNoQuorum, exp_alerts: *no_quorum}

  - name: two clusters, of which one lost its quorum
    interval: 5s
    input_series:
      - {series: 'hactl_quorum{cluster="a", instance="a1"}', values: "1x40"}
      - {series: 'hactl_quorum{cluster="b", instance="b1"}', values: "0x40"}
      - {series: 'hactl_volume_backup_ready{cluster="a", volume="v1", instance="a1"}', values: "1x40"}
      - {series: 'hactl_volume_backup_ready{cluster="b", volume="v1", instance="b1"}', values: "0x40"}
    alert_rule_test:
      - eval_time: 2m
        alertname: HactlNoQuorum
        exp_alerts:
          - exp_labels: {severity: critical, cluster: b}
            exp_annotations:
              summary: "No node reports quorum: no volume is served, or no hactld answers"
              action: "Start the nodes that are off, and restore the network between them. Mount a volume to see whether it is served."
      - eval_time: 2m
        alertname: HactlNoBackup
        exp_alerts:
          - exp_labels: {severity: warning, cluster: b, volume: v1}
            exp_annotations:
              summary: "Volume v1 has no backup node that is ready"
              action: "Run `hactl node list` to see why each node is not ready."

  - name: what a node without quorum says of the others is no alarm
    interval: 5s
    input_series:
      - {series: 'hactl_quorum{instance="n1"}', values: "0x70"}
      - {series: 'hactl_quorum{instance="n2"}', values: "1x70"}
      - {series: 'hactl_volume_down{volume="v1", instance="n1"}', values: "1x70"}
      - {series: 'hactl_volume_down{volume="v1", instance="n2"}', values: "0x70"}
      - {series: 'hactl_node_alive{node="n2", instance="n1"}', values: "0x70"}
      - {series: 'hactl_problems{instance="n1"}', values: "1x70"}
      - {series: 'hactl_problems{instance="n2"}', values: "0x70"}
    alert_rule_test:
      - {eval_time: 5m, alertname: HactlNoQuorum}
      - {eval_time: 5m, alertname: HactlVolumeDown}
      - {eval_time: 5m, alertname: HactlNodeOverdue}
      - {eval_time: 5m, alertname: HactlNodeProblems}

  - name: a takeover after a failure, counted by two nodes, of which one then restarts hactld
    interval: 5s
    input_series:
      - {series: 'hactl_takeovers_total{volume="v1", cause="failure", result="serving", instance="n2"}', values: "0x12 1x10 0x200"}
      - {series: 'hactl_takeovers_total{volume="v1", cause="failure", result="serving", instance="n3"}', values: "4x12 5x210"}
    alert_rule_test:
      - {eval_time: 1m, alertname: HactlTakeover}
      - eval_time: 2m
        alertname: HactlTakeover
        exp_alerts:
          - exp_labels: {severity: info, volume: v1}
            exp_annotations:
              summary: "Volume v1 failed over and is served again"
              action: "Run `hactl history`: it shows which node failed, and how long clients waited."
      - {eval_time: 10m, alertname: HactlTakeover}

  - name: a volume that no probe can use, and one that another probe can
    interval: 5s
    input_series:
      - {series: 'hactl_probe_success_age_seconds{volume="v1", instance="c1"}', values: "0+5x20"}
      - {series: 'hactl_probe_success_age_seconds{volume="v2", instance="c1"}', values: "0+5x20"}
      - {series: 'hactl_probe_success_age_seconds{volume="v2", instance="c2"}', values: "3x20"}
    alert_rule_test:
      - {eval_time: 1m, alertname: HactlProbeFailing}
      - eval_time: 70s
        alertname: HactlProbeFailing
        exp_alerts:
          - exp_labels: {severity: critical, volume: v1}
            exp_annotations:
              summary: "No probe can use volume v1"
              action: "Run `hactl status`. If the volume is served, check the network between the clients and its floating IP."

  - name: a disk of a mirror is sick
    interval: 5s
    input_series:
      - {series: 'hactl_volume_sick_leg{volume="v1", host="n2", device="/dev/sdb", reason="write errors", action="excluded"}', values: "1x70"}
      - {series: 'hactl_volume_differing_bytes{volume="v1"}', values: "0x70"}
      - {series: 'hactl_volume_differing_bytes{volume="v2"}', values: "65536x70"}
    alert_rule_test:
      - eval_time: 2m
        alertname: HactlMirrorLegSick
        exp_alerts:
          - exp_labels: {severity: warning, volume: v1, host: n2, device: /dev/sdb, reason: write errors}
            exp_annotations:
              summary: "Disk /dev/sdb of n2 in volume v1: write errors"
              action: "Run `hactl status` for the next step, and check that disk."
      - eval_time: 2m
        alertname: HactlMirrorLegsDiffer
        exp_alerts:
          - exp_labels: {severity: warning, volume: v2}
            exp_annotations:
              summary: "The legs of volume v2 have different data"
              action: "Run `hactl volume compare` again, and check both disks."

  - name: redundancy is lost while all is served
    interval: 5s
    input_series:
      - {series: 'hactl_volume_paths{node="n1", volume="v1", state="lost", instance="n1"}', values: "1x70"}
      - {series: 'hactl_volume_paths{node="n1", volume="v2", state="lost", instance="n1"}', values: "1x70"}
      - {series: 'hactl_volume_paths{node="n2", volume="v1", state="lost", instance="n2"}', values: "0x70"}
      - {series: 'hactl_volume_mirror_disks{node="n1", volume="v2", state="lost", instance="n1"}', values: "1x70"}
      - {series: 'hactl_witness_reachable{instance="n1"}', values: "1x70"}
      - {series: 'hactl_witness_reachable{instance="n2"}', values: "0x70"}
    alert_rule_test:
      - eval_time: 1m
        alertname: HactlPathLost
        exp_alerts:
          - exp_labels: {severity: warning, node: n1}
            exp_annotations:
              summary: "Node n1 lost a path to a disk"
              action: "Run `hactl status` to see the path and its volumes. They are still served, but another fault may cause a failover."
      - eval_time: 2m
        alertname: HactlMirrorDegraded
        exp_alerts:
          - exp_labels: {severity: warning, volume: v2}
            exp_annotations:
              summary: "The mirror of volume v2 is degraded"
              action: "Run `hactl status` to see whether the disk is resynchronizing or missing."
      - eval_time: 2m
        alertname: HactlWitnessLost
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "A node cannot read the quorum witness"
              action: "Run `hactl witness show` on each node. If half of the nodes fail now, the others may stop serving."

  - name: a volume is full, another has no room for files, and one has errors
    interval: 5s
    input_series:
      - {series: 'hactl_volume_size_bytes{volume="v1", instance="n1"}', values: "1000x70"}
      - {series: 'hactl_volume_free_bytes{volume="v1", instance="n1"}', values: "40x70"}
      - {series: 'hactl_volume_files_free{volume="v1", instance="n1"}', values: "5000x70"}
      - {series: 'hactl_volume_size_bytes{volume="v2", instance="n1"}', values: "1000x70"}
      - {series: 'hactl_volume_free_bytes{volume="v2", instance="n1"}', values: "900x70"}
      - {series: 'hactl_volume_files_free{volume="v2", instance="n1"}', values: "0x70"}
      - {series: 'hactl_problem_since_seconds{code="file-system-errors", volume="v2", instance="n1"}', values: "3x70"}
    alert_rule_test:
      - eval_time: 5m
        alertname: HactlVolumeFull
        exp_alerts:
          - exp_labels: {severity: warning, volume: v1}
            exp_annotations:
              summary: "Volume v1 is almost full"
              action: "Delete files from a client, or enlarge its disks and run `hactl volume grow v1`."
          - exp_labels: {severity: warning, volume: v2}
            exp_annotations:
              summary: "Volume v2 is almost full"
              action: "Delete files from a client, or enlarge its disks and run `hactl volume grow v2`."
      - eval_time: 1m
        alertname: HactlFileSystemErrors
        exp_alerts:
          - exp_labels: {severity: warning, volume: v2}
            exp_annotations:
              summary: "The file system of volume v2 has recorded errors"
              action: "Read the kernel log of the primary, and schedule `hactl volume check v2`."

  - name: a quota that is almost reached, and a large volume with few inodes left
    interval: 5s
    input_series:
      - {series: 'hactl_problem_since_seconds{code="quota-almost-reached", volume="v1", instance="n1"}', values: "3x70"}
      - {series: 'hactl_volume_files{volume="v2", instance="n1"}', values: "1000000x70"}
      - {series: 'hactl_volume_files_free{volume="v2", instance="n1"}', values: "40000x70"}
    alert_rule_test:
      - eval_time: 5m
        alertname: HactlQuotaAlmostReached
        exp_alerts:
          - exp_labels: {severity: warning, volume: v1}
            exp_annotations:
              summary: "An export or a user of volume v1 is near a quota"
              action: "Run `hactl volume usage v1`, and delete files or raise the quota."
      - eval_time: 5m
        alertname: HactlVolumeFull
        exp_alerts:
          - exp_labels: {severity: warning, volume: v2}
            exp_annotations:
              summary: "Volume v2 is almost full"
              action: "Delete files from a client, or enlarge its disks and run `hactl volume grow v2`."

  - name: an exercise that found a fault, and a problem that stays
    interval: 5s
    input_series:
      - {series: 'hactl_exercise_failed{kind="reads", volume="v1", instance="n2"}', values: "1x70"}
      - {series: 'hactl_exercise_failed{kind="swaps", volume="v1", instance="n2"}', values: "0x70"}
      - {series: 'hactl_problems{instance="n2"}', values: "2x70"}
      - {series: 'hactl_quorum{instance="n2"}', values: "1x70"}
    alert_rule_test:
      - eval_time: 10s
        alertname: HactlExerciseFailed
        exp_alerts:
          - exp_labels: {severity: warning, kind: reads, volume: v1}
            exp_annotations:
              summary: "The scheduled exercise (reads) of volume v1 found a fault"
              action: "Run `hactl status` on the reporting node to see which path or node failed. The volume is still served."
      - {eval_time: 4m, alertname: HactlNodeProblems}
      - eval_time: 5m
        alertname: HactlNodeProblems
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "hactl reports cluster-wide problems"
              action: "Run `hactl status`. It lists each problem, such as a faulty fence agent or an unusable disk, and what to do."

  - name: snapshots that are made, and some that are not any more
    interval: 5s
    input_series:
      - {series: 'hactl_problem_since_seconds{code="snapshot-old", volume="v1", instance="n1"}', values: "_ 5x3"}
      - {series: 'hactl_problem_since_seconds{code="backup-old", volume="v2", instance="n1"}', values: "5x4"}
    alert_rule_test:
      - {eval_time: 0s, alertname: HactlSnapshotOld}
      - eval_time: 5s
        alertname: HactlSnapshotOld
        exp_alerts:
          - exp_labels: {severity: warning, volume: v1}
            exp_annotations:
              summary: "The newest snapshot of volume v1 is older than two days"
              action: "Run `hactl volume show v1` to see the schedule, and why a snapshot has failed."

  - name: an eviction, and a backup that ages
    interval: 5s
    input_series:
      - {series: 'hactl_volume_snapshot_evicted_seconds{volume="v1", instance="n1"}', values: "-86396+0x4"}
      - {series: 'hactl_volume_backup_success_seconds{volume="v1", kind="restic", instance="n1"}', values: "-172796+0x4"}
      - {series: 'hactl_volume_backup_success_seconds{volume="weekly", kind="restic", instance="n1"}', values: "-172796+0x4"}
      - {series: 'hactl_volume_backup_limit_seconds{volume="weekly", kind="restic", instance="n1"}', values: "691200x4"}
    alert_rule_test:
      - eval_time: 0s
        alertname: HactlSnapshotsEvicted
        exp_alerts:
          - exp_labels: {severity: warning, volume: v1}
            exp_annotations:
              summary: "Snapshots of volume v1 were removed for lack of space"
              action: "Find out which client changes so much data. Then grow the volume, or keep fewer snapshots."
      - {eval_time: 5s, alertname: HactlSnapshotsEvicted}
      - {eval_time: 0s, alertname: HactlBackupOld}
      - eval_time: 5s
        alertname: HactlBackupOld
        exp_alerts:
          - exp_labels: {severity: warning, volume: v1, kind: restic}
            exp_annotations:
              summary: "The restic backup of volume v1 has not succeeded for two days"
              action: "Run `journalctl -u hactl-backup@v1 -u hactl-offsite@v1` on its primary."

  - name: a frozen file system, a long grace period, and a repair
    interval: 5s
    input_series:
      - {series: 'hactl_quorum{instance="n1"}', values: "1x21"}
      - {series: 'hactl_volume_fault{volume="v1", cause="frozen", instance="n1"}', values: "_ 1x20"}
      - {series: 'hactl_volume_fault{volume="v2", cause="delayed", instance="n1"}', values: "1x21"}
      - {series: 'hactl_volume_repairs_total{node="n1", volume="v1", cause="nfsd", instance="n1"}', values: "0x5 1x15"}
      - {series: 'hactl_volume_repairs_total{node="n1", volume="v1", cause="link", instance="n1"}', values: "2x21"}
    alert_rule_test:
      - {eval_time: 10s, alertname: HactlVolumeUnusable}
      - {eval_time: 10s, alertname: HactlVolumeRepaired}
      - eval_time: 30s
        alertname: HactlVolumeUnusable
        exp_alerts:
          - exp_labels: {severity: critical, volume: v1, cause: frozen}
            exp_annotations:
              summary: "Clients cannot use volume v1; the cause is: frozen"
              action: "Run `hactl status` on any node. It explains the cause."
      - eval_time: 60s
        alertname: HactlVolumeRepaired
        exp_alerts:
          - exp_labels: {severity: info, node: n1, volume: v1, cause: nfsd}
            exp_annotations:
              summary: "Node n1 repaired the service of volume v1; the cause was: nfsd"
              action: "Run `journalctl -t hactld -g fault=` on that node, and find out what changed the service."

  - name: maintenance mode is on for a while
    interval: 5s
    input_series:
      - {series: 'hactl_problem_since_seconds{code="maintenance", instance="n1"}', values: "5x24 stale"}
    alert_rule_test:
      - eval_time: 90s
        alertname: HactlMaintenance
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "Maintenance mode is on, so no volume fails over"
              action: "Run `hactl maintenance off` when the work is done. `hactl status` shows who switched it on."
      - {eval_time: 3m, alertname: HactlMaintenance}
