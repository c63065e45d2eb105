package config

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/cohortd/cohort/internal/config/syntax"
)

// What is here sets one value; options that need more have a method of reader in the file of their part.

func ignore(entry) error { return nil }

func setString(p *string) func(entry) error {
	return func(e entry) error {
		*p = e.value
		return nil
	}
}

// appendString appends to a list.
func appendString(p *[]string) func(entry) error {
	return func(e entry) error {
		*p = append(*p, e.value)
		return nil
	}
}

// setName takes what may become part of a path, a certificate and a line of a table.
func setName(p *string) func(entry) error {
	return func(e entry) error {
		if !syntax.IsName(e.value) || strings.Trim(e.value, ".") == "" {
			return fmt.Errorf("%q is no name: use letters, digits, and . - _ between them", e.value)
		}
		*p = e.value
		return nil
	}
}

// setSecret never repeats what it was given.
func setSecret(p *string) func(entry) error {
	return func(e entry) error {
		if err := checkSecret(e.value); err != nil {
			return err
		}
		*p = e.value
		return nil
	}
}

func checkSecret(value string) error {
	if reference, found := firstUnresolved(value); found {
		return fmt.Errorf("nothing defines %s, and it is no secret itself", reference)
	}
	return nil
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
			err = errors.New("a time of 0 makes no sense here")
		}
		*p = d
		return err
	}
}

// setDuration takes 0 for any time.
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

// setChoice takes one of two words and tells whether it was the second.
func setChoice(p *bool, no, yes string) func(entry) error {
	return func(e entry) error {
		if e.value != no && e.value != yes {
			return fmt.Errorf("%q is neither %s nor %s", e.value, no, yes)
		}
		*p = e.value == yes
		return nil
	}
}
