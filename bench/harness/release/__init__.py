"""`scripts/bench release`: one run that measures and publishes every comparison with etcd.

Each module uses only those before it:

  ladder     which size of a large cluster to try next, and what the trials prove
  saturation whether a load saturates a server
  plan       the steps, with their workloads, sizes, durations and time budgets
  trials     the control plane's load at one size
  steps      the order of rounds and trials, the deadline, and results.json
  report     the tables and the chart
  publish    which results may be published, and the documents with them
  command    the command line

`results["steps"][step][server]` is a list of rounds or trials. `results["finished"]` names the complete steps.
"""
