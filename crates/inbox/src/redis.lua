-- One step of a message. KEYS[1] holds the token of the consumer that works on it, or 'done'.
-- Returns 'ours' or else that value, and the milliseconds until it expires.
local key, step, token, millis = KEYS[1], ARGV[1], ARGV[2], ARGV[3]
local holder = redis.call('GET', key)
if not holder or holder == token then
  if step == 'release' then
    redis.call('DEL', key)
  else
    redis.call('SET', key, step == 'complete' and 'done' or token, 'PX', millis)
  end
  return { 'ours', 0 }
end
return { holder, math.max(redis.call('PTTL', key), 0) }
