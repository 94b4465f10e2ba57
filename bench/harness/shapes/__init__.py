"""`scripts/bench shapes`: a sweep for work that costs ringd more than etcd, or more than its size explains.

plan       the shapes and the settings, as data
measure    one run of one server
verdicts   which cells are flagged
report     the table and the picture
command    the options, and the runs side by side
"""
