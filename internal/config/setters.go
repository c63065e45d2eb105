package config

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/cohortd/cohort/internal/config/syntax"
)

// This file has the generic setters, each of which parses one value into a field. More complex options are parsed by
// methods of their feature's parser.

func ignore(entry) error { return nil }

func setString(p *string) func(entry) error {
	return func(e entry) error {
		*p = e.value
		return nil
	}
}

// appendString returns a setter that appends the value to a list.
func appendString(p *[]string) func(entry) error {
	return func(e entry) error {
		*p = append(*p, e.value)
		return nil
	}
}

// setName returns a setter for a name that is safe to use in paths, certificates and tabular output.
func setName(p *string) func(entry) error {
	return func(e entry) error {
		if !syntax.IsName(e.value) || strings.Trim(e.value, ".") == "" {
			return fmt.Errorf("invalid name %q: use letters, digits, '.', '-' and '_'", e.value)
		}
		*p = e.value
		return nil
	}
}

func setAddress(p *string, emptyHost bool) func(entry) error {
	return func(e entry) error {
		if err := checkHostPort(e.value, emptyHost); err != nil {
			return err
		}
		*p = e.value
		return nil
	}
}

func setInt(p *int, minValue, maxValue int) func(entry) error {
	return func(e entry) (err error) {
		*p, err = parseIntInRange(e.value, minValue, maxValue)
		return err
	}
}

func setPositiveDuration(p *time.Duration) func(entry) error {
	return func(e entry) error {
		d, err := parseDuration(e.value)
		if err == nil && d == 0 {
			err = errors.New("duration must be greater than 0")
		}
		*p = d
		return err
	}
}

// setDuration returns a setter for a duration that may be 0, which means no limit.
func setDuration(p *time.Duration) func(entry) error {
	return func(e entry) (err error) {
		*p, err = parseDuration(e.value)
		return err
	}
}

func setBool(p *bool) func(entry) error {
	return func(e entry) error {
		*p = parseBool(e.value)
		return nil
	}
}

func setSize[T int | int64](p *T, maxValue int) func(entry) error {
	return func(e entry) error {
		n, err := parseSize(e.value, maxValue)
		*p = T(n)
		return err
	}
}

// setSizeLimit is like setSize, but also accepts 0, which means no limit.
func setSizeLimit[T int | int64](p *T, maxValue int) func(entry) error {
	return func(e entry) error {
		if e.value == "0" {
			*p = 0
			return nil
		}
		return setSize(p, maxValue)(e)
	}
}

// setChoice returns a setter that accepts one of two words and stores whether it was the second.
func setChoice(p *bool, no, yes string) func(entry) error {
	return func(e entry) error {
		if e.value != no && e.value != yes {
			return fmt.Errorf("%q must be %s or %s", e.value, no, yes)
		}
		*p = e.value == yes
		return nil
	}
}
