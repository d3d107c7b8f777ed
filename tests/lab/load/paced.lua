-- A script for wrk, which prints the numbers of answered and of failed requests.
--
-- ADDRESS stands in for the URL's host name. Each connection pauses for PAUSE_MS before a request.
-- With COUNT, it prints the machine's busy nanoseconds for so many requests instead, after a quarter as many.

local pause_ms, count = tonumber(os.getenv("PAUSE_MS") or 0), tonumber(os.getenv("COUNT") or 0)

wrk.method = os.getenv("METHOD")
wrk.body = wrk.method == "POST" and "order" or nil

function wrk.resolve(_, service) wrk.addrs = wrk.lookup(os.getenv("ADDRESS"), service) end

if pause_ms > 0 then
    function delay() return pause_ms end
end

local function busy_ns()
    local timers = io.open("/proc/timer_list"):read("*a")
    return timers:match("now at (%d+)") - timers:match("idle_sleeptime *: (%d+)")
end

if count > 0 then
    local answers, began_ns = -math.floor(count / 4), 0
    function response(status)
        assert(status == 200)
        answers = answers + 1
        if answers == 0 then began_ns = busy_ns() end
        if answers == count then
            print("busy", busy_ns() - began_ns)
            os.exit(0)
        end
    end
end

function done(summary)
    local errors = summary.errors
    print("requests", summary.requests, errors.connect + errors.read + errors.write + errors.status + errors.timeout)
end
