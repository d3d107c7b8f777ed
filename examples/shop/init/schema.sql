CREATE TABLE orders (
    id serial PRIMARY KEY,
    item text NOT NULL,
    client text NOT NULL,
    state text NOT NULL DEFAULT 'new'
);
