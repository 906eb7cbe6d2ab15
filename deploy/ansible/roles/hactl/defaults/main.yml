---
# meta/argument_specs.yml describes every variable.
hactl_extra_packages: []
hactl_init_options: []
hactl_volumes: []
