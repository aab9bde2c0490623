-- Blind writes of a series, which are kept here and cross the border together.
--
-- The host may name a command that, with a key and a value, always answers OK. Where that is the first thing which a call
-- of the series asks, the host need not hear of it before something else is asked, or the series ends.

local private, host = ...
local unpack, upper = unpack, string.upper

local kept, count = {}, 0 -- the place of the call, the key and the value of each write
local handed = 0 -- how many words of `kept` the host has taken

-- `name` is nil where no write may be kept.
function private.begin_keeping(name)
  count = 0
  kept, handed = {}, 0
  private.blind, private.has_kept = name and {[name] = true, [upper(name)] = true}, false
  private.asker = 1 -- the last call that has asked something; the host has heard of the first one by itself
end

function private.keep(place, key, value)
  kept[count + 1], kept[count + 2], kept[count + 3] = place, key, value
  count = count + 3
  private.asker, private.has_kept = place, true
end

-- The hook calls this too, between any two instructions. So the host is told where the words begin, and leaves out what it
-- has already. Answers as the host does.
function private.hand_over()
  local from, to = handed, count
  if from >= to then return end
  local text, kind = host.write_blindly(from, unpack(kept, from + 1, to))
  handed, private.has_kept = to, false
  return text, kind
end
