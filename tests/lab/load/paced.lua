-- A script for wrk, which prints the numbers of answered and of failed requests.
--
-- ADDRESS stands in for the URL's host name. Each connection pauses for PAUSE_MS before a request.

local pause_ms = tonumber(os.getenv("PAUSE_MS"))

wrk.method = os.getenv("METHOD")
wrk.body = wrk.method == "POST" and "order" or nil

function wrk.resolve(_, service) wrk.addrs = wrk.lookup(os.getenv("ADDRESS"), service) end

function delay() return pause_ms end

function done(summary)
    local errors = summary.errors
    print("requests", summary.requests, errors.connect + errors.read + errors.write + errors.status + errors.timeout)
end
