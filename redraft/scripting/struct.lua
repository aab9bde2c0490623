-- The `struct` library for packing C structures into strings, with Redis's limits.

local private = ...
local select, type, tonumber, unpack = select, type, tonumber, unpack
local byte, char, find, sub, rep, reverse = string.byte, string.char, string.find, string.sub, string.rep, string.reverse
local concat, floor = table.concat, math.floor
local raise, both = private.raise, private.both

local SIZES = {b = 1, B = 1, h = 2, H = 2, l = 8, L = 8, T = 8, f = 4, d = 8, x = 1}
local INT_MAX = 2 ^ 31 - 1
local MAX_INTEGER_BYTES = 32 -- maximum integer size in bytes

local function is_power_of_2(n)
  while n > 1 do n = n / 2 end
  return n == 1
end

-- Iterates over a format. Calls `handle`, which returns the next position, for options with data, and `check` for the
-- others.
local function walk(format, name, position, handle, check)
  local at, little, alignment = 1, true, 1

  local function count(default)
    local _, stop = find(format, '^%d+', at)
    if not stop then return default end
    local n = tonumber(sub(format, at, stop))
    if n > INT_MAX then raise('integral size overflow') end
    at = stop + 1
    return n
  end

  while at <= #format do
    local option = sub(format, at, at)
    at = at + 1
    if option == '\0' then return end
    if check and find(option, '[<>! ]') then check(position, 0) end
    if option == '<' or option == '>' then
      little = option == '<'
    elseif option == '!' then
      alignment = count(8)
      if not is_power_of_2(alignment) then raise('alignment %d is not a power of 2', alignment) end
    elseif option ~= ' ' then
      local size = SIZES[option]
      if option == 'i' or option == 'I' then
        size = count(4)
        if size > MAX_INTEGER_BYTES then raise('integral size %d is larger than limit of %d', size, MAX_INTEGER_BYTES) end
      elseif option == 'c' then
        size = count(1)
      elseif option == 's' then
        size = 0
      elseif not size and name == 'size' and find(option, '^%w') then
        size = 0 -- Redis's struct.size ignores unknown letters
      elseif not size then
        private.bad_argument(1, name, "invalid format option '" .. option .. "'")
      end
      local padding = 0
      if size > 0 and option ~= 'c' then
        local unit = size > alignment and alignment or size
        padding = both(unit - both(position % 2 ^ 32, unit - 1), unit - 1) -- as Redis, even for non-powers of two
      end
      position = handle(option, size, position + padding, padding, little)
    end
  end
end

-- Encodes `size` bytes of little-endian two's complement. Bits above 64 are zero.
local function integer_bytes(n, size)
  if n ~= n or n < -2 ^ 63 or n >= 2 ^ 64 then n = n < 0 and -2 ^ 63 or 0 end
  n = n < 0 and -floor(-n) or floor(n)
  local low, high = n % 2 ^ 32, floor(n / 2 ^ 32) % 2 ^ 32
  local bytes = {}
  for i = 1, size do
    if i == 5 then low = high end
    if i == 9 then low = 0 end
    bytes[i] = char(low % 256)
    low = floor(low / 256)
  end
  return concat(bytes)
end

local function read_integer(text, is_signed)
  local low, high = 0, 0
  local size = #text < 8 and #text or 8
  for i = size, 1, -1 do
    if i > 4 then high = high * 256 + byte(text, i) else low = low * 256 + byte(text, i) end
  end
  if is_signed and #text > 0 and byte(text, size) >= 128 then
    if size > 4 then high = high - 2 ^ (8 * (size - 4)) else low = low - 2 ^ (8 * size) end
  end
  return high * 2 ^ 32 + low
end

local function format_of(name, ...)
  local format = ...
  if type(format) == 'number' then return format .. '' end
  if type(format) ~= 'string' then private.expected('string', 1, name, format, select('#', ...)) end
  return format
end

local function pack(...)
  local arguments, count, parts, next_one = {...}, select('#', ...), {}, 2

  local function argument(kind)
    local value = arguments[next_one]
    next_one = next_one + 1
    local number = tonumber(value)
    if kind == 'number' and number then return number end
    if kind == 'string' and (type(value) == 'string' or type(value) == 'number') then return value .. '' end
    return private.expected(kind, next_one - 1, 'pack', value, next_one)
  end

  walk(format_of('pack', ...), 'pack', 0, function(option, size, position, padding, little)
    if padding > 0 then parts[#parts + 1] = rep('\0', padding) end
    local text
    if option == 'x' then
      text = '\0'
    elseif option == 'f' or option == 'd' then
      text = (option == 'f' and private.float or private.double)(argument('number'))
      if little then text = reverse(text) end
    elseif option == 'c' or option == 's' then
      text = argument('string')
      if size > #text then private.bad_argument(next_one, 'pack', 'string too short') end
      if size > 0 then text = sub(text, 1, size) end
      if option == 's' then text = text .. '\0' end
    else
      text = integer_bytes(argument('number'), size)
      if not little then text = reverse(text) end
    end
    parts[#parts + 1] = text
    return position + #text
  end)
  return concat(parts)
end

local function read(...)
  local format, data, start = format_of('unpack', ...), select(2, ...)
  if type(data) == 'number' then data = data .. '' end
  if type(data) ~= 'string' then private.expected('string', 2, 'unpack', data, select('#', ...)) end
  if start ~= nil and not tonumber(start) then private.expected('number', 3, 'unpack', start, 3) end
  start = start == nil and 1 or floor(tonumber(start))
  if start == 0 then private.bad_argument(3, 'unpack', 'offset must be 1 or greater') end
  local results, count, last = {}, 0, start - 1

  local function check(position, size)
    if position < 0 or position + size > #data then private.bad_argument(2, 'unpack', 'data string too short') end
  end

  walk(format, 'unpack', start - 1, function(option, size, position, _, little)
    check(position, size)
    local value
    if option == 'x' then
      last = position + 1
      return last
    elseif option == 'c' then
      if size == 0 then
        size = count > 0 and tonumber(results[count])
        if not size then raise("format 'c0' needs a previous size") end
        size = floor(size)
        count = count - 1
        check(position, size < 0 and #data + 1 or size)
      end
      value = sub(data, position + 1, position + size)
    elseif option == 's' then
      local stop = find(data, '\0', position + 1, true)
      if not stop then raise('unfinished string in data') end
      size = stop - position
      value = sub(data, position + 1, stop - 1)
    else
      local text = sub(data, position + 1, position + size)
      if option == 'f' or option == 'd' then
        if little then text = reverse(text) end
        value = (option == 'f' and private.read_float or private.read_double)(byte(text, 1, size))
      else
        value = read_integer(little and text or reverse(text), find(option, '%l') ~= nil)
      end
    end
    count = count + 1
    results[count] = value
    last = position + size
    return last
  end, check)
  results[count + 1] = last + 1
  return unpack(results, 1, count + 1)
end

private.add('struct', {
  pack = pack,
  unpack = read,
  size = function(...)
    local total = 0
    walk(format_of('size', ...), 'size', 0, function(option, size, position)
      if option == 's' then private.bad_argument(1, 'size', "option 's' has no fixed size") end
      if option == 'c' and size == 0 then private.bad_argument(1, 'size', "option 'c0' has no fixed size") end
      total = position + size
      return total
    end)
    return total
  end,
})
