CREATE TABLE pins (id serial)
