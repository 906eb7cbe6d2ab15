---
galaxy_info:
  namespace: hactl
  role_name: hactl
  author: The hactl project
  description: Installs hactl, forms a cluster, and declares its volumes, exports and snapshots.
  license: No licence has been chosen
  min_ansible_version: "2.14"
  platforms:
    - name: Debian
      versions: [all]
dependencies: []
