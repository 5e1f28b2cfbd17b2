#!/bin/sh
# Runs one SQL statement as soon as PostgreSQL accepts connections.
set -eu
until pg_isready -q; do sleep 1; done
PGPASSWORD=$(cat /run/secrets/db_password) exec psql -v ON_ERROR_STOP=1 -c "$1"
