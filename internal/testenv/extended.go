package testenv

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"
)

// GoldenExtends checks that the JSON sample name differs from the sample of a release only by additional fields. Both are
// names as for [GoldenJSON].
func GoldenExtends(t testing.TB, name, released string) {
	t.Helper()
	read := func(name string) (sample any) {
		text, err := os.ReadFile(filepath.Join("testdata", name+".golden.json"))
		if err == nil {
			err = json.Unmarshal(text, &sample)
		}
		if err != nil {
			t.Fatalf("read the stored sample %s: %v", name, err)
		}
		return sample
	}

	if !extends(read(name), read(released)) {
		t.Errorf("%s changes or omits a field of %s\n%s", name, released, FormatAdvice)
	}
}

// extends reports whether two decoded JSON values are equal, except that the objects in value may have more fields.
func extends(value, base any) bool {
	switch base := base.(type) {
	case map[string]any:
		fields, ok := value.(map[string]any)
		for key, field := range base {
			ok = ok && extends(fields[key], field)
		}
		return ok
	case []any:
		elements, ok := value.([]any)
		ok = ok && len(elements) == len(base)
		for i, element := range base {
			ok = ok && extends(elements[i], element)
		}
		return ok
	}
	return value == base
}
