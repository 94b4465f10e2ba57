# A runner of GitHub that is newer than actionlint.
self-hosted-runner:
  labels: [ubuntu-26.04]
