FROM debian:12-slim
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates curl python3 python3-psycopg2 python3-redis \
    && rm -rf /var/lib/apt/lists/*
COPY *.py /app/
COPY migrations /app/migrations
USER nobody
