// This file parses the JSON of a node. A node stores any valid JSON, but encoding/json refuses a whole document that
// has more than 10,000 levels anywhere, even inside a json.RawMessage.

package quorate

import (
	"bytes"
	"encoding/json"
	"errors"
	"regexp"
)

// nestedValue matches a field "value" up to its opening bracket. It cannot match inside a string, where every quote
// has a backslash before it.
var nestedValue = regexp.MustCompile(`[{,]\s*"value"\s*:\s*[\[{]`)

// parseDocument is json.Unmarshal for a response or an event with stored values, which may have any depth.
func parseDocument(data []byte, target any) error {
	err := json.Unmarshal(data, target)

	var syntaxError *json.SyntaxError
	if errors.As(err, &syntaxError) {
		return json.Unmarshal(quoteNestedValues(data), target)
	}
	return err
}

// quoteNestedValues moves each value that is an array or an object to the field of entryBody.ValueText.
func quoteNestedValues(data []byte) []byte {
	var quoted bytes.Buffer
	for field := nestedValue.FindIndex(data); field != nil; field = nestedValue.FindIndex(data) {
		start := field[1] - 1
		end := start + nestedLength(data[start:])
		text, _ := encodeJSON(string(data[start:end])) // Encoding a string cannot fail.

		quoted.Write(data[:field[0]+1])
		quoted.WriteString(`"value_text":`)
		quoted.Write(text)
		data = data[end:]
	}

	quoted.Write(data)
	return quoted.Bytes()
}

// nestedLength returns the length of the array or object at the start of data, or that of data if it does not end.
func nestedLength(data []byte) int {
	depth, isInString := 0, false
	for i := 0; i < len(data); i++ {
		switch char := data[i]; {
		case char == '\\':
			i++
		case char == '"':
			isInString = !isInString
		case isInString:
		case char == '[' || char == '{':
			depth++
		case char == ']' || char == '}':
			if depth--; depth == 0 {
				return i + 1
			}
		}
	}
	return len(data)
}
