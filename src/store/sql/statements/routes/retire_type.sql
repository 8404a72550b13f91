-- No more events of this type or pattern are scheduled for this handler. Called by AdminStore::retire_type.
DELETE FROM {outbox}handler WHERE record_type = {exact:$1} AND handler = {exact:$2}
