"""The benchmarks of `scripts/bench`, which `__main__` lists, and what they share: servers, scenarios, the report.

Python's standard library only. The modules of `compare`, each using only those before it:

  machine    what is measured on: processor, kernel, disk, commit
  network    the network namespace that servers and loads run in
  figures    what a published figure is: the median of enough rounds, with its range
  grpc       the gRPC client, for checks that need no load
  server     the launcher of all servers: start, load, stop, what it takes of memory and disk
  steady     puts at a steady pace at one member, for what a client sees while the leader is gone
  cluster    three servers as one, and what its leader's end costs
  cloud      a cluster with a delay between its members and limited disks
  certificates  mutual TLS for servers and clients
  scenarios  the workloads with small values
  summary    from results.json to figures: medians, ratios
  runs       the runs themselves, in turn, with their checks
  apiserver  the first table, of reads through Kubernetes' watch cache: cases, runs, rows
  objects    the tables of Kubernetes-sized objects: workloads, rows
  object_runs   their runs
  tables     the figures of one run as text and as Markdown
  charts     SVG
  report     the HTML page
  zones      round trips, wakeups and the CPU time of three members: runs, table
  footprint  memory and disk after fixed work, and the cost of many cores: runs, tables
  compare    the command line of `scripts/bench compare`
"""
