-- The count of changes, which every repair raises.
SELECT cluster_changes FROM {outbox}meta WHERE id = 1
