-- The settings of the id sequence, and whether the column's default takes a transaction id before it draws from it.
SELECT s.seqcache, s.seqincrement, s.seqcycle::int::int8,
       (SELECT count(*) FROM pg_attrdef d JOIN pg_attribute a ON a.attrelid = d.adrelid AND a.attnum = d.adnum
        WHERE d.adrelid = '{outbox}record'::regclass AND a.attname = 'id'
          AND pg_get_expr(d.adbin, d.adrelid) LIKE '%pg_current_xact_id()%nextval(%{index}record_id_seq''%'),
       has_sequence_privilege(s.seqrelid, 'SELECT')::int::int8
FROM pg_sequence s WHERE s.seqrelid = '{outbox}record_id_seq'::regclass
