-- Buffers the blind writes of a series and passes them to Python in one call.
--
-- The host may name a command that always returns OK for a key and a value. If that is an invocation's first host call,
-- it can be deferred until the next other host call or the end of the series.

local private, host = ...
local unpack, upper = unpack, string.upper

local buffer, count = {}, 0 -- invocation index, key and value of each write
local delivered = 0 -- number of values in `buffer` already delivered to the host

-- A nil `name` disables buffering.
function private.begin_buffering(name)
  if count > 0 then
    count = 0
    buffer, delivered = {}, 0
  end
  private.blind, private.has_kept = name and {[name] = true, [upper(name)] = true}, false
  private.last_caller = 1 -- the last invocation that called the host; the host already knows of the first
end

function private.keep(place, key, value)
  buffer[count + 1], buffer[count + 2], buffer[count + 3] = place, key, value
  count = count + 3
  private.last_caller, private.has_kept = place, true
end

-- Delivers the buffered writes and returns the host's result. The hook can re-enter this at any instruction, so the
-- host receives the start offset and skips values that it already has.
function private.flush_blind_writes()
  local from, to = delivered, count
  if from >= to then return end
  local text, kind = host.write_blindly(from, unpack(buffer, from + 1, to))
  delivered, private.has_kept = to, false
  return text, kind
end
