-- An upgrade only adds, and the previous release runs on it.
SELECT 1;
