"""`scripts/bench endurance`. The load is the Go program in tests/k8s/endurance. Each module uses only those before it:

journal     the file to which a run appends all that it sees
process     a supervised process, and the resources that it uses
deployment  the members, the backup, the standby cluster and its replicator
faults      the seeded plan, and each fault with its recovery
comparison  whether all copies of the data are equal at the end
run         the course of a run
verdicts    from the journal to verdicts
plot        the SVG
"""
