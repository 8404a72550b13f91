CREATE TABLE orders (id bigint PRIMARY KEY);
CREATE TABLE invoices (id bigserial PRIMARY KEY, order_id bigint NOT NULL);
