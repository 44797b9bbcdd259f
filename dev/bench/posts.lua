-- Script for wrk with one thread; wrk.py runs it and reads its output.
--
--   wrk … -- BEFORE AFTER FIRST STREAMS COUNT SECONDS CONNECTIONS
--
-- Request n is BEFORE, the stream number (FIRST + n) % STREAMS, and AFTER. Sending ends after COUNT requests or after
-- SECONDS. Requests in flight are then still awaited, so that every append has a known outcome.
--
-- There is no response(), because wrk would then copy all headers into Lua, on cores that the server needs.

local ffi = require("ffi")
ffi.cdef [[
  struct posts_time { long seconds; long nanoseconds; };
  int clock_gettime(int clock, struct posts_time *time);
]]
local CLOCK_MONOTONIC = 1
local time = ffi.new("struct posts_time")

local function now()
  ffi.C.clock_gettime(CLOCK_MONOTONIC, time)
  return tonumber(time.seconds) + tonumber(time.nanoseconds) / 1e9
end

local function report(...)
  io.write(string.format(...), "\n")
  io.flush()
end

local before, after, first, streams, count, seconds, connections
local checked, started, reported = false, nil, nil
local sent, finished = 0, 0

function init(args)
  before, after = args[1], args[2]
  first, streams, count = tonumber(args[3]), tonumber(args[4]), tonumber(args[5])
  seconds, connections = tonumber(args[6]), tonumber(args[7])
end

function request()
  -- wrk parses the result of the first call and does not send it.
  if not checked then
    checked = true
    return before .. "0" .. after
  end
  local at = now()
  if not started then
    started, reported = at, at
  end
  if sent >= count or at - started >= seconds then
    -- This connection has received its last response. An empty request leaves it idle.
    finished = finished + 1
    if finished == connections then
      report('{"sent": %d, "seconds": %.6f}', sent, at - started)
    end
    return ""
  end
  if at - reported >= 1 then
    reported = at
    report('{"sent": %d}', sent)
  end
  local stream = (first + sent) % streams
  sent = sent + 1
  return before .. stream .. after
end

function done(summary, latency)
  local errors = summary.errors
  report(
    '{"answered": %d, "p50_us": %d, "p99_us": %d, ' ..
    '"errors": {"status": %d, "connect": %d, "read": %d, "write": %d, "timeout": %d}}',
    summary.requests, latency:percentile(50), latency:percentile(99),
    errors.status, errors.connect, errors.read, errors.write, errors.timeout)
end
