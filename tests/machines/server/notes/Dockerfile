FROM python
COPY notes.py /
CMD ["python3", "/notes.py"]
ENV VERSION=1
