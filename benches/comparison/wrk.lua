-- Sends requests for a given time, checks each response, and prints "RESPONSES SECONDS".
-- It waits for the last responses, so that the agents do no work for a request that is not counted.
-- wrk must run with one thread. wrk.py describes the arguments.

local ffi = require("ffi")
ffi.cdef([[
  typedef struct { long secs; long nanos; } compare_time;
  int clock_gettime(int clock, compare_time *time);
]])
local CLOCK_MONOTONIC = 1
local time = ffi.new("compare_time")

local function now()
  ffi.C.clock_gettime(CLOCK_MONOTONIC, time)
  return tonumber(time.secs) + tonumber(time.nanos) / 1e9
end

local secs, connections, method, path, keys, marker, bytes_min, bytes_max, start
local sent, received, finished = 0, 0, 0

function init(args)
  secs, connections, method, path = tonumber(args[1]), tonumber(args[2]), args[3], args[4]
  keys, marker, bytes_min, bytes_max = tonumber(args[5]), args[6], tonumber(args[7]), tonumber(args[8])
end

function request()
  start = start or now()
  if received > 0 and now() - start >= secs then
    finished = finished + 1
    if finished == connections then
      print(received, now() - start)
      os.exit(0)
    end
    -- The connection sends nothing, and stays idle.
    return ""
  end
  sent = sent + 1
  local key = keys > 0 and string.format("%04d", sent % keys) or ""
  -- Each write has a new value, because an agent may skip a write that changes nothing.
  return wrk.format(method, path .. key, nil, method == "PUT" and string.format("%.6f-%d", start, sent) or nil)
end

function response(status, _, body)
  if status ~= 200 or #body < bytes_min or #body > bytes_max or not body:find(marker, 1, true) then
    io.stderr:write(string.format("unexpected response: status %d, %d bytes: %s", status, #body, body:sub(1, 200)))
    os.exit(1)
  end
  received = received + 1
end

function done()
  io.stderr:write("some requests got no response")
  os.exit(1)
end
