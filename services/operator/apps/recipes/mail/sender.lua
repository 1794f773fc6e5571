-- Postfix checks that a member owns the envelope's sender. This extends it to the From header,
-- which recipients see and DKIM vouches for.
local function without_tag(address)
  return (address:lower():gsub('%+[^@]*@', '@'))
end

-- Rspamd and mail programs can find different addresses around a nested comment, or one with quotes.
---@param header string
---@return boolean
local function is_unambiguous(header)
  local rest = header:gsub('\\.', '@')
  repeat
    local before = rest
    rest = rest:gsub('^[^"()]*"[^"]*"', ''):gsub('^[^"()]*%([^"()<>@]*%)', '')
  until rest == before
  return not rest:find('["()]')
end

rspamd_config:register_symbol({
  name = 'MEMBER_FROM',
  type = 'prefilter',
  callback = function(task)
    local user = task:get_user()
    if not user then return end
    local sender = ((task:get_from({'smtp', 'orig'}) or {})[1] or {}).addr or ''
    -- Read receipts and bounces have no sender. main.cf checks that the login owns this address.
    if sender == '' then sender = user .. '@' .. os.getenv('DOMAIN') end
    local authors = task:get_from({'mime', 'orig'}) or {}
    local has_one = task:get_header_count('From') == 1 and #authors == 1 and is_unambiguous(task:get_header_raw('From'))
    if not has_one or without_tag(authors[1].addr) ~= without_tag(sender) then
      task:set_pre_result('reject', 'The From header must be the address of the sender')
    end
  end,
})
