-- Big-endian IEEE 754 encoding of doubles and floats.

local private = ...
local frexp, floor, huge, char, format = math.frexp, math.floor, math.huge, string.char, string.format

-- Returns a number's sign, exponent and fraction fields for the given format.
local function fields(n, fraction_bits, bias)
  local max_exponent = 2 * bias + 1
  if n ~= n then
    -- On x86, 0/0 yields a negative NaN, which only `format` can detect.
    return format('%f', n) == '-nan' and 1 or 0, max_exponent, 2 ^ (fraction_bits - 1)
  end
  local sign = (n < 0 or n == 0 and 1 / n < 0) and 1 or 0
  if sign == 1 then n = -n end
  if n == huge then return sign, max_exponent, 0 end
  if n == 0 then return sign, 0, 0 end
  local fraction, exponent = frexp(n)
  exponent = exponent + bias - 1
  if exponent <= 0 then
    fraction = fraction * 2 ^ (fraction_bits + exponent)
    exponent = 0
  else
    fraction = (fraction * 2 - 1) * 2 ^ fraction_bits
  end
  local whole = floor(fraction)
  local rest = fraction - whole
  if rest > 0.5 or rest == 0.5 and whole % 2 == 1 then whole = whole + 1 end
  if whole == 2 ^ fraction_bits then exponent, whole = exponent + 1, 0 end
  if exponent >= max_exponent then return sign, max_exponent, 0 end
  return sign, exponent, whole
end

function private.double(n)
  local sign, exponent, fraction = fields(n, 52, 1023)
  local high, low = floor(fraction / 2 ^ 32), fraction % 2 ^ 32
  return char(
    sign * 128 + floor(exponent / 16), exponent % 16 * 16 + floor(high / 2 ^ 16), floor(high / 256) % 256, high % 256,
    floor(low / 2 ^ 24), floor(low / 2 ^ 16) % 256, floor(low / 256) % 256, low % 256
  )
end

function private.float(n)
  local sign, exponent, fraction = fields(n, 23, 127)
  return char(sign * 128 + floor(exponent / 2), exponent % 2 * 128 + floor(fraction / 2 ^ 16),
    floor(fraction / 256) % 256, fraction % 256)
end

local function number(sign, exponent, fraction, fraction_bits, bias)
  local n
  if exponent == 2 * bias + 1 then
    n = fraction == 0 and huge or -(0 / 0)
  elseif exponent == 0 then
    n = fraction * 2 ^ (1 - bias - fraction_bits)
  else
    n = (1 + fraction / 2 ^ fraction_bits) * 2 ^ (exponent - bias)
  end
  return sign == 1 and -n or n
end

function private.read_double(a, b, c, d, e, f, g, h)
  local fraction = (b % 16 * 2 ^ 16 + c * 256 + d) * 2 ^ 32 + ((e * 256 + f) * 256 + g) * 256 + h
  return number(a >= 128 and 1 or 0, a % 128 * 16 + floor(b / 16), fraction, 52, 1023)
end

function private.read_float(a, b, c, d)
  return number(a >= 128 and 1 or 0, a % 128 * 2 + floor(b / 128), (b % 128 * 256 + c) * 256 + d, 23, 127)
end
