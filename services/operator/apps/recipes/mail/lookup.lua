-- Dovecot's password and user database. It has only Lua for that, and lookup.py does the work.
local auth = dovecot.auth
local REFUSED = 3
local userdb_action

---Returns the fields, or nil for a refusal. An error is a temporary failure for Dovecot.
---@param ... string the request
---@return table<string, string>?
local function ask(...)
  -- A pipe has one direction, and all users can read a command line. This file is private.
  local path = os.tmpname()
  local program = assert(io.popen('exec /usr/bin/python3 -S /recipe/lookup.py >' .. path, 'w'))
  program:write(table.concat({...}, '\0'))
  local succeeded, ending, status = program:close()
  local response <close> = assert(io.open(path))
  os.remove(path)
  if ending == 'exit' and status == REFUSED then return nil end
  assert(succeeded, 'lookup.py failed')
  local fields = {}
  for name, value in response:read('a'):gmatch('([^=]*)=([^\0]*)\0') do fields[name] = value end
  return fields
end

---@param settings table<string, string>
---@return integer
function script_init(settings)
  userdb_action = settings.action
  return 0
end

---@param request table
---@param password string
---@return integer, table<string, string>?
function auth_password_verify(request, password)
  local fields = ask('login', request.user, request:var_expand('%{protocol}'), password)
  return fields and auth.PASSDB_RESULT_OK or auth.PASSDB_RESULT_PASSWORD_MISMATCH, fields
end

---@param request table
---@return integer, table<string, string>?
function auth_userdb_lookup(request)
  local fields = ask(userdb_action, request.user)
  return fields and auth.USERDB_RESULT_OK or auth.USERDB_RESULT_USER_UNKNOWN, fields
end
