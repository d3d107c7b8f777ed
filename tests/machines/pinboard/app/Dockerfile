FROM shop-base
COPY pins.py /app/
