#!/bin/sh
exec "$(dirname "$0")/bench" compare "$@"
