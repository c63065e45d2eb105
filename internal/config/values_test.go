package config

import (
	"slices"
	"testing"
	"time"
)

func TestParseBool(t *testing.T) {
	for value, want := range map[string]bool{
		"": true, "true": true, "1": true, "disabled": true, "enabled": true, "2": true,
		"false": false, "OFF": false, "No": false, "0": false,
	} {
		if got := parseBool(value); got != want {
			t.Errorf("parseBool(%q) = %v, want %v", value, got, want)
		}
	}
}

func TestParseDuration(t *testing.T) {
	const bad = -1
	for value, want := range map[string]time.Duration{
		"5": 5 * time.Second, "5s": 5 * time.Second, "500ms": 500 * time.Millisecond, "0.5": 500 * time.Millisecond,
		"1m30s": 90 * time.Second, "0": 0, "0s": 0,
		"": bad, "-1": bad, "-1s": bad, "5 s": bad, "soon": bad, "1e300": bad, "nan": bad, "inf": bad, "999999h": bad,
	} {
		got, err := parseDuration(value)
		if err != nil {
			got = bad
		}
		if got != want {
			t.Errorf("parseDuration(%q) = %v, %v, want %v", value, got, err, want)
		}
	}
}

func TestParseSize(t *testing.T) {
	for value, want := range map[string]int{
		"8": 8, "64K": 65536, "64k": 65536, "1M": 1 << 20, "1m": 1 << 20,
		"": 0, "0": 0, "-1": 0, "K": 0, "1G": 0, "1.5M": 0, "2M": 0, "9999999999999999999": 0, "9007199254740993M": 0,
	} {
		if got, err := parseSize(value, 1<<20); got != want || (err == nil) != (want != 0) {
			t.Errorf("parseSize(%q) = %d, %v, want %d", value, got, err, want)
		}
	}
}

func TestParseFraction(t *testing.T) {
	for value, want := range map[string]float64{"0.01": 0.01, "1%": 0.01, "0": 0, "": -1, "1": -1, "100%": -1, "-1%": -1, "nan": -1} {
		got, err := parseFraction(value)
		if err != nil {
			got = -1
		}
		if got != want {
			t.Errorf("parseFraction(%q) = %v, %v, want %v", value, got, err, want)
		}
	}
}

func TestParsePairs(t *testing.T) {
	for value, want := range map[string][]keyValue{
		"a=1,b=2":       {{"a", "1"}, {"b", "2"}},
		"a=1\\,2,b=x=y": {{"a", "1,2"}, {"b", "x=y"}},
		" a = 1 , b=":   {{"a", "1"}, {"b", ""}},
		"a=1,":          {{"a", "1"}},
		"a=\\":          {{"a", "\\"}},
		"":              nil,
		"a":             nil,
	} {
		if got, err := parsePairs(value); !slices.Equal(got, want) || (err != nil) != (value == "a") {
			t.Errorf("parsePairs(%q) = %q, %v, want %q", value, got, err, want)
		}
	}
}

func TestSuggestName(t *testing.T) {
	names := []string{"cluster-join", "stats-server", "legion", "cache2"}
	for word, want := range map[string]string{
		"cluster-join": "cluster-join", "clustr-join": "cluster-join", "cluster-jion": "cluster-join", "cluster_join": "cluster-join",
		"clustr-jn": "", "legins": "legion", "legio": "", "cache22": "cache2", "somewhere": "",
	} {
		if got, found := suggestName(word, names); got != want || found != (want != "") {
			t.Errorf("suggestName(%q) = %q, %v, want %q", word, got, found, want)
		}
	}
}
