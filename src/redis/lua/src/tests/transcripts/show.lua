-- Calls `run`, and shows in one line what it returned or raised. Redis ran this too, behind each expression.
local bytes_shown, depth_shown = 300, 12

local function shown_text(text)
  local parts = {}
  for at = 1, math.min(#text, bytes_shown) do
    local byte = text:byte(at)
    if byte == 34 or byte == 92 then
      parts[at] = "\\" .. string.char(byte)
    elseif byte >= 32 and byte < 127 then
      parts[at] = string.char(byte)
    else
      parts[at] = string.format("\\%03d", byte)
    end
  end
  local rest = #text > bytes_shown and " and " .. #text - bytes_shown .. " more" or ""
  return '"' .. table.concat(parts) .. '"' .. rest
end

local function shown(value, depth)
  if type(value) == "string" then return shown_text(value) end
  if type(value) == "number" then return value == value and string.format("%.17g", value) or "nan" end
  if type(value) == "userdata" then return value == cjson.null and "null" or "userdata" end
  if type(value) ~= "table" then return type(value) == "function" and "function" or tostring(value) end
  if depth == depth_shown then return "{...}" end
  local parts, rest = {}, {}
  for _, item in ipairs(value) do parts[#parts + 1] = shown(item, depth + 1) end
  local length = #parts
  for key, item in pairs(value) do
    if type(key) ~= "number" or key < 1 or key > length or key % 1 ~= 0 then
      rest[#rest + 1] = "[" .. shown(key, depth + 1) .. "]=" .. shown(item, depth + 1)
    end
  end
  table.sort(rest)
  for _, part in ipairs(rest) do parts[#parts + 1] = part end
  return "{" .. table.concat(parts, ", ") .. "}"
end

local function all(succeeded, ...)
  local parts = {}
  for at = 1, select("#", ...) do parts[at] = shown((select(at, ...)), 0) end
  return (succeeded and "" or "error: ") .. table.concat(parts, ", ")
end

return all(pcall(run))
