"""The benchmarks of `scripts/bench`, with Python's standard library only.

`__main__` lists them. Each is a module with `OPTIONS` and `run`, and they share:

  options    options as data, for the one parser
  process    starts, observes and stops a process; `server` and `cluster` make members of it
  runner     fresh servers, their turns, the checks and results.json
  gateway    the harness's own calls to a server
  workloads  what a round measures; `objects`, `apiserver`, `neighbours` and `leader_faults` define workloads
  figures    medians with their range, and Markdown; `tables` and `report` have text and HTML
  charts     SVG
"""
