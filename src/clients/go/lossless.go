package quorate

import (
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"unicode/utf8"
)

var (
	jsonMarshaler = reflect.TypeOf((*json.Marshaler)(nil)).Elem()
	textMarshaler = reflect.TypeOf((*encoding.TextMarshaler)(nil)).Elem()
)

// checkLossless finds the data that encoding/json changes without an error: it replaces invalid UTF-8, and writes
// a struct that has only unexported fields as {}.
func checkLossless(v reflect.Value, depth int) error {
	if !v.IsValid() || encodesItself(v) {
		return nil
	}
	if depth > valueDepthMax {
		return fmt.Errorf("it is nested more than %d levels deep", valueDepthMax)
	}

	var err error
	switch v.Kind() {
	case reflect.String:
		if !utf8.ValidString(v.String()) {
			err = errors.New("it has a string that is not valid UTF-8; use a []byte")
		}
	case reflect.Pointer, reflect.Interface:
		err = checkLossless(v.Elem(), depth+1)
	case reflect.Slice, reflect.Array:
		isBytes := v.Type().Elem().Kind() == reflect.Uint8
		for i := 0; err == nil && !isBytes && i < v.Len(); i++ {
			err = checkLossless(v.Index(i), depth+1)
		}
	case reflect.Map:
		for entries := v.MapRange(); err == nil && entries.Next(); {
			if err = checkLossless(entries.Key(), depth+1); err == nil {
				err = checkLossless(entries.Value(), depth+1)
			}
		}
	case reflect.Struct:
		err = checkFieldsLossless(v, depth)
	}
	return err
}

// checkFieldsLossless accepts unexported fields beside exported ones, because that is how a Go type omits a field.
func checkFieldsLossless(v reflect.Value, depth int) error {
	fields := reflect.VisibleFields(v.Type())
	isOpaque := len(fields) > 0

	for _, field := range fields {
		// The fields of an embedded struct are in the list themselves.
		if !field.IsExported() || (field.Anonymous && indirect(field.Type).Kind() == reflect.Struct) {
			continue
		}
		isOpaque = false

		// An embedded pointer may be nil, and its fields are then left out.
		value, err := v.FieldByIndexErr(field.Index)
		if err != nil || isOmitted(v.Type(), field.Index) {
			continue
		}
		if err := checkLossless(value, depth+1); err != nil {
			return err
		}
	}

	if isOpaque {
		return fmt.Errorf("%v has no exported field; convert it, or give it a MarshalJSON method", v.Type())
	}
	return nil
}

// isOmitted reports whether a field, or a struct through which it is embedded, has the tag `json:"-"`.
func isOmitted(owner reflect.Type, index []int) bool {
	for i := range index {
		if owner.FieldByIndex(index[:i+1]).Tag.Get("json") == "-" {
			return true
		}
	}
	return false
}

func indirect(t reflect.Type) reflect.Type {
	if t.Kind() == reflect.Pointer {
		return t.Elem()
	}
	return t
}

// encodesItself follows encoding/json, which calls a method with a pointer receiver only on an addressable value.
func encodesItself(v reflect.Value) bool {
	t := v.Type()
	if v.CanAddr() && t.Kind() != reflect.Pointer && t.Kind() != reflect.Interface {
		t = reflect.PointerTo(t)
	}
	return t.Implements(jsonMarshaler) || t.Implements(textMarshaler)
}
