"""Compares two builds of ringd: `rows` and `micro` measure, `report` judges, and `command` lets them take turns."""
