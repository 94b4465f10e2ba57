-- Sends revisions back as numbers through cjson, as APISIX's client does: `luajit revisions.lua ADDRESS`.

local cjson = require("cjson")

-- "/key" in Base64.
local KEY = "L2tleQ=="

local function curl(path, request)
    local command = "curl --silent --no-buffer --noproxy '*' --max-time 20 http://%s/v3/%s --data '%s'"
    return command:format(arg[1], path, cjson.encode(request))
end

local function unary(path, request)
    local pipe = assert(io.popen(curl(path, request)))
    local response = cjson.decode(pipe:read("*a"))
    pipe:close()
    return response
end

-- The revision of the first event of a watch.
local function first_event(start_revision)
    local request = { create_request = { key = KEY, start_revision = start_revision } }
    local pipe = assert(io.popen("echo $$; exec " .. curl("watch", request)))
    local process = pipe:read("*l")
    assert(cjson.decode(pipe:read("*l")).result.created, "the watch was not created")
    local events = cjson.decode((assert(pipe:read("*l"), "the watch has no event"))).result.events
    os.execute("kill " .. process)
    pipe:close()
    return events[1].kv.mod_revision
end

local function put()
    return tonumber(unary("kv/put", { key = KEY }).header.revision)
end

assert(put() > 1e12, "the revision was not raised")
for _ = 1, 10 do
    local revision = put()
    local swapped = unary("kv/txn", {
        compare = { { key = KEY, target = "MOD", mod_revision = revision } },
        success = { { request_put = { key = KEY } } },
    })
    assert(swapped.succeeded, "the compare-and-swap has failed: " .. cjson.encode(swapped))
    local first = first_event(revision + 1)
    assert(first == swapped.header.revision, "the watch has resumed at " .. first)
end
