package printable

import (
	"unicode/utf8"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Message applies Line to every string value of a message, in place.
func Message(m proto.Message) { rewrite(m.ProtoReflect(), Line) }

// Encodable applies Line to the string values of a message that are not UTF-8, in place. Protobuf refuses to encode a message with such
// a string, and the kernel allows any bytes in most names. It does not write to a message that is encodable already.
func Encodable(m proto.Message) {
	rewrite(m.ProtoReflect(), func(s string) string {
		if utf8.ValidString(s) {
			return s
		}
		return Line(s)
	})
}

func rewrite(m protoreflect.Message, f func(string) string) {
	visit := func(v protoreflect.Value, kind protoreflect.Kind) (_ protoreflect.Value, changed bool) {
		switch kind {
		case protoreflect.MessageKind:
			rewrite(v.Message(), f)
		case protoreflect.StringKind:
			s := f(v.String())
			return protoreflect.ValueOfString(s), s != v.String()
		}
		return v, false
	}
	m.Range(func(field protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case field.IsList():
			for i := range v.List().Len() {
				if item, changed := visit(v.List().Get(i), field.Kind()); changed {
					v.List().Set(i, item)
				}
			}
		case field.IsMap():
			v.Map().Range(func(key protoreflect.MapKey, item protoreflect.Value) bool {
				if item, changed := visit(item, field.MapValue().Kind()); changed {
					v.Map().Set(key, item)
				}
				return true
			})
		default:
			if v, changed := visit(v, field.Kind()); changed {
				m.Set(field, v)
			}
		}
		return true
	})
}
