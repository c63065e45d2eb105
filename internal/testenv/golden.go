package testenv

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

// GoldenJSON checks that sample encodes to testdata/NAME.golden.json and that the file decodes to sample.
// It also fails if an exported field reachable from sample is zero or has no explicit JSON name, so that
// renaming a Go field cannot change the format.
//
// With UPDATE_GOLDEN=1 it rewrites the file first. Do that only to add a field: other versions of cohort
// depend on the existing keys.
func GoldenJSON[T any](t testing.TB, name string, sample T) {
	t.Helper()
	for _, problem := range unpinnedFields(name, reflect.ValueOf(sample)) {
		t.Error(problem)
	}

	got, err := json.MarshalIndent(sample, "", "  ")
	if err != nil {
		t.Fatalf("encode %s: %v", name, err)
	}

	got = append(got, '\n')
	path := filepath.Join("testdata", name+".golden.json")
	if os.Getenv("UPDATE_GOLDEN") == "1" {
		if err := os.WriteFile(path, got, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	if !bytes.Equal(got, want) {
		t.Errorf("encoding differs from %s\ngot:\n%s\nwant:\n%s", path, got, want)
	}

	var decoded T
	if err := json.Unmarshal(want, &decoded); err != nil {
		t.Fatalf("decode %s: %v", path, err)
	}

	if !reflect.DeepEqual(decoded, sample) {
		t.Errorf("%s decodes to\n%+v\nwant\n%+v", path, decoded, sample)
	}
}

// unpinnedFields describes each value reachable from v that is zero or empty, and each field without a JSON name.
func unpinnedFields(path string, v reflect.Value) (problems []string) {
	if v.IsZero() || ((v.Kind() == reflect.Slice || v.Kind() == reflect.Map) && v.Len() == 0) {
		return []string{path + " is zero or empty in the sample"}
	}

	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		return unpinnedFields(path, v.Elem())
	case reflect.Slice, reflect.Array, reflect.Map:
		for key, elem := range v.Seq2() {
			problems = append(problems, unpinnedFields(fmt.Sprintf("%s[%v]", path, key), elem)...)
		}
	case reflect.Struct:
		for i := range v.NumField() {
			field := v.Type().Field(i)
			// The fields of an embedded struct are inlined, so its own name is not encoded.
			inlined := field.Anonymous && reflect.Indirect(v.Field(i)).Kind() == reflect.Struct
			tag := field.Tag.Get("json")
			if tag == "-" || (!field.IsExported() && !inlined) {
				continue
			}
			if key, _, _ := strings.Cut(tag, ","); key == "" && !inlined {
				problems = append(problems, path+"."+field.Name+" has no explicit JSON name")
			}
			problems = append(problems, unpinnedFields(path+"."+field.Name, v.Field(i))...)
		}
	}
	return problems
}
