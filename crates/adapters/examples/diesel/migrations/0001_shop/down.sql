DROP TABLE invoices, orders;
