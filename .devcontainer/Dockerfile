FROM debian:12
# scripts/setup installs the rest. The checkout belongs to the machine's user, and git would refuse it to root.
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates git make python3 python3-venv && \
    git config --system --add safe.directory '*'
