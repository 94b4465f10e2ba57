"""`scripts/bench hosts`: the headline comparisons on the user's own machines.

On this machine:

  command     the options, and the order of a run
  layout      which host and CPUs each member and client has
  connection  starts a host's agent, over SSH or here, and calls it
  preflight   checks the hosts, and measures their disks and links
  binaries    builds, checks and copies the programs
  deployment  the runner whose clusters and load generators are on the hosts
  plan        the workloads
  bottleneck  what saturated
  page        the report

On each host:

  agent       runs the programs, and removes them and their files when its connection ends
  counters    samples the kernel's counters during a load
  probe       tries the ports, and measures a link
"""
