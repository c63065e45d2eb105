package testenv

import (
	"bytes"
	"context"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// FormatAdvice ends the message of every test that detects a change of a format.
const FormatAdvice = `Other versions of cohort read and write this format.
If no tagged release has it, complete the sample and run its test with UPDATE_GOLDEN=1.
After the tag, do that only for an addition that the release ignores and that may be absent, such as a JSON field.
For any other change, keep the stored sample and its decoder, add a new version, kind or name with its own sample, and
send that only to a binary that supports it. Then run "make test-upgrade FROM=<tag>".
See "A change to a format" in CONTRIBUTING.md.`

// GoldenJSON checks that sample encodes to testdata/NAME.golden.json and that the file decodes to sample.
// It also fails if an exported field reachable from sample is zero or has no explicit JSON name, so that
// renaming a Go field cannot change the format.
//
// With UPDATE_GOLDEN=1 it rewrites the file first. Do that only to add a field: other versions of cohort
// depend on the existing keys.
func GoldenJSON[T any](t testing.TB, name string, sample T) {
	t.Helper()
	for _, problem := range unpinnedFields(name, reflect.ValueOf(sample)) {
		t.Errorf("%s\n%s", problem, FormatAdvice)
	}

	got, err := json.MarshalIndent(sample, "", "  ")
	if err != nil {
		t.Fatalf("encode %s: %v", name, err)
	}

	path := name + ".golden.json"
	want := compareGolden(t, path, append(got, '\n'))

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
	if v.Type().Size() == 0 {
		return nil
	}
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

// GoldenRPC stores a request and a response of a peer RPC, with every field set, in testdata/rpc-NAME.golden.json. Pass
// Name and Call of a host.Method. The function only supplies the types.
func GoldenRPC[Host, Req, Resp any](t testing.TB, name string, _ func(context.Context, Host, string, Req) (Resp, error)) {
	t.Helper()
	GoldenJSON(t, "rpc-"+name, JSONSample[struct {
		Request  Req  `json:"request"`
		Response Resp `json:"response"`
	}]())
}

// GoldenText checks that testdata/NAME.golden.txt consists of the given lines. UPDATE_GOLDEN=1 rewrites it first.
func GoldenText(t testing.TB, name string, lines ...string) {
	t.Helper()
	compareGolden(t, name+".golden.txt", []byte(strings.Join(lines, "\n")+"\n"))
}

// GoldenBinary is like [GoldenJSON] for a positional format, and takes one sample for each kind of message; see [Sample].
// The file has the bytes of each sample and the fields that decode recovers from them. It ends with the fields that no
// sample carries, so a new field fails the test even if the encoder omits it.
func GoldenBinary[T any](t testing.TB, name string, encode func(T) []byte, decode func([]byte) (T, error), samples ...T) {
	t.Helper()
	var lines []string
	isSet := map[string]bool{}
	isCarried := map[string]bool{}

	for _, sample := range samples {
		encoded := encode(sample)
		decoded, err := decode(encoded)
		if err != nil {
			t.Fatalf("decode %s from %x: %v\n%s", name, encoded, err, FormatAdvice)
		}
		lines = append(lines, hex.EncodeToString(encoded))

		got := leafFields("", reflect.ValueOf(&decoded).Elem())
		want := leafFields("", reflect.ValueOf(&sample).Elem())
		for _, path := range slices.Sorted(maps.Keys(want)) {
			field := want[path]
			isSet[path] = isSet[path] || !isEmpty(field)
			if isEmpty(got[path]) {
				continue
			}

			isCarried[path] = true
			text := formatLeaf(got[path])
			if text != formatLeaf(field) {
				t.Errorf("%s%s decodes to %s, want %s\n%s", name, path, text, formatLeaf(field), FormatAdvice)
			}

			// All flags have the same value, so only clearing one reveals its position.
			if field.Kind() == reflect.Bool && field.Bool() {
				field.SetBool(false)
				text += fmt.Sprintf(" (checksum if false: %08x)", crc32.ChecksumIEEE(encode(sample)))
				field.SetBool(true)
			}
			lines = append(lines, "\t"+path+" = "+text)
		}
	}

	for _, path := range slices.Sorted(maps.Keys(isSet)) {
		if !isSet[path] {
			t.Errorf("%s%s is zero or empty in every sample\n%s", name, path, FormatAdvice)
		}
		if !isCarried[path] {
			lines = append(lines, "not encoded: "+path)
		}
	}
	GoldenText(t, name, lines...)
}

// compareGolden reports the first line in which got differs from a file in testdata. It returns the content of that file.
func compareGolden(t testing.TB, file string, got []byte) []byte {
	t.Helper()
	path := filepath.Join("testdata", file)
	if os.Getenv("UPDATE_GOLDEN") == "1" {
		if err := os.MkdirAll("testdata", 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, got, 0o644); err != nil {
			t.Fatal(err)
		}
	}

	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatalf("read the stored sample: %v\n%s", err, FormatAdvice)
	}
	if bytes.Equal(got, want) {
		return want
	}

	gotLines := strings.SplitAfter(string(got), "\n")
	wantLines := strings.SplitAfter(string(want), "\n")
	i := 0
	for gotLines[i] == wantLines[i] {
		i++
	}
	t.Errorf("the format differs from %s:%d\n got: %q\nwant: %q\n%s", path, i+1, gotLines[i], wantLines[i], FormatAdvice)
	return want
}
