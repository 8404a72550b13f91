DROP {kind} IF EXISTS {outbox}{name};
