package testenv

import (
	"encoding/json"
	"fmt"
	"hash/crc32"
	"maps"
	"net/netip"
	"reflect"
	"strings"
	"time"
)

// Sample returns a T in which every field is set, including unexported ones. Each slice and map has one element. A value
// depends only on the names that lead to its field, so a new field changes no other. T must not be recursive.
func Sample[T any]() (sample T) {
	fill("", reflect.ValueOf(&sample).Elem(), false)
	return sample
}

// JSONSample is like [Sample], but sets only the fields that encoding/json encodes, and uses their JSON names.
func JSONSample[T any]() (sample T) {
	fill("", reflect.ValueOf(&sample).Elem(), true)
	return sample
}

// opaqueSample returns the nth sample of a type that is not valid with arbitrary content, or nil for any other type.
func opaqueSample(t reflect.Type, n uint32) any {
	addr := netip.AddrFrom4([4]byte{192, 0, 2, byte(n%254 + 1)})
	switch t {
	case reflect.TypeFor[time.Time]():
		return time.Unix(int64(n), 1).UTC()
	case reflect.TypeFor[netip.Addr]():
		return addr
	case reflect.TypeFor[netip.AddrPort]():
		return netip.AddrPortFrom(addr, 4000)
	case reflect.TypeFor[netip.Prefix]():
		return netip.PrefixFrom(addr, 24)
	case reflect.TypeFor[json.RawMessage]():
		return json.RawMessage(fmt.Sprint(n))
	case reflect.TypeFor[error]():
		return fmt.Errorf("error %d", n)
	case reflect.TypeFor[any]():
		return fmt.Sprint(n)
	}
	return nil
}

// fill sets v and everything that is reachable from it.
func fill(path string, v reflect.Value, onlyJSON bool) {
	n := crc32.ChecksumIEEE([]byte(path))%30000 + 256
	if sample := opaqueSample(v.Type(), n); sample != nil {
		v.Set(reflect.ValueOf(sample))
		return
	}

	switch v.Kind() {
	case reflect.Bool:
		v.SetBool(true)
	case reflect.String:
		v.SetString(fmt.Sprint("s", n))
	case reflect.Int8, reflect.Uint8:
		v.Set(reflect.ValueOf(n%127 + 1).Convert(v.Type()))
	case reflect.Float32, reflect.Float64:
		v.SetFloat(float64(n) + 0.5)
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(path, v.Elem(), onlyJSON)
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(path, v.Index(0), onlyJSON)
	case reflect.Array:
		for i := range v.Len() {
			fill(fmt.Sprint(path, i), v.Index(i), onlyJSON)
		}
	case reflect.Map:
		key := reflect.New(v.Type().Key()).Elem()
		elem := reflect.New(v.Type().Elem()).Elem()
		fill(path+".key", key, onlyJSON)
		fill(path, elem, onlyJSON)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, elem)
	case reflect.Struct:
		for i := range v.NumField() {
			field := v.Type().Field(i)
			name := field.Name
			if onlyJSON {
				name, _, _ = strings.Cut(field.Tag.Get("json"), ",")
				if name == "-" || (!field.IsExported() && !field.Anonymous) {
					continue
				}
			}
			fill(path+"."+name, settable(v.Field(i)), onlyJSON)
		}
	default:
		v.Set(reflect.ValueOf(n).Convert(v.Type())) // panics unless v is an integer
	}
}

// settable lifts the restrictions on an unexported field.
func settable(field reflect.Value) reflect.Value {
	return reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Elem()
}

// leafFields returns the fields that are reachable from v and have no fields themselves, by path.
func leafFields(path string, v reflect.Value) map[string]reflect.Value {
	leaves := map[string]reflect.Value{}
	switch {
	case v.Kind() == reflect.Pointer && !v.IsNil():
		return leafFields(path, v.Elem())
	case v.Kind() == reflect.Struct && opaqueSample(v.Type(), 0) == nil:
		for i := range v.NumField() {
			maps.Copy(leaves, leafFields(path+"."+v.Type().Field(i).Name, settable(v.Field(i))))
		}
	case v.Kind() == reflect.Slice && v.Len() > 0 && v.Type().Elem().Kind() != reflect.Uint8:
		for i := range v.Len() {
			maps.Copy(leaves, leafFields(fmt.Sprintf("%s[%d]", path, i), v.Index(i)))
		}
	default:
		leaves[path] = v
	}
	return leaves
}

func isEmpty(v reflect.Value) bool {
	return !v.IsValid() || v.IsZero() || (v.Kind() == reflect.Slice && v.Len() == 0)
}

// formatLeaf formats v independently of the time zone, and an integer independently of its String method.
func formatLeaf(v reflect.Value) string {
	if at, ok := v.Interface().(time.Time); ok {
		return at.UTC().Format(time.RFC3339Nano)
	}
	if v.CanInt() || v.CanUint() {
		return fmt.Sprintf("%d", v.Interface())
	}
	return fmt.Sprint(v.Interface())
}
