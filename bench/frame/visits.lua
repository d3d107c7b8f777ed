-- A script for wrk. After a warm-up, it prints two numbers for each of RUNS times REQUESTS requests: the nanoseconds
-- that have passed, and those for which the machine's only processor was busy. ADDRESS stands in for the URL's host.

local requests, runs = tonumber(os.getenv("REQUESTS")), tonumber(os.getenv("RUNS"))
local answers, began_ns, idle_before_ns = -math.floor(requests / 2), 0, 0

wrk.method = os.getenv("METHOD")
wrk.body = wrk.method == "POST" and "order" or nil

function wrk.resolve(_, service) wrk.addrs = wrk.lookup(os.getenv("ADDRESS"), service) end

function response(status)
    assert(status == 200, status)
    answers = answers + 1
    if answers < 0 or answers % requests > 0 then return end
    local timers = io.open("/proc/timer_list"):read("*a")
    local now_ns, idle_ns = timers:match("now at (%d+)"), timers:match("idle_sleeptime *: (%d+)")
    if answers > 0 then print("window", now_ns - began_ns, now_ns - began_ns - (idle_ns - idle_before_ns)) end
    if answers == runs * requests then os.exit(0) end
    began_ns, idle_before_ns = now_ns, idle_ns
end
