---
# meta/argument_specs.yml describes every variable.
hactl_doctor_fails_on: []
hactl_extra_packages: []
hactl_init_options: []
hactl_volumes: []
