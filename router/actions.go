package router

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
)

// changeDir builds chdir:DIR, which sets the base directory for relative file names in later rules of the same request.
// uWSGI changes the working directory of the worker process instead, which affects all later requests.
func changeDir(args string, s *RuleScope) (Action, error) {
	if args == "" {
		return nil, errors.New("missing directory")
	}

	template := s.parseFileTemplate(args, true)
	gate := s.FileGate(args)
	return func(r *Request) Verdict {
		name, err := template.expand(r)
		if err != nil {
			return r.Fail(err)
		}

		name = r.resolveFileName(name)
		dir := name.Path
		if err := r.EnterFileGate(gate, dir); err != nil {
			return r.Fail(fmt.Errorf("chdir: %w", err))
		}
		info, err := os.Stat(dir)
		gate.Leave()
		switch {
		case err != nil:
			return r.Fail(fmt.Errorf("chdir: %w", err))
		case !info.IsDir():
			return r.Fail(fmt.Errorf("chdir: %s is not a directory", dir))
		}

		if name.Hidden {
			r.SetValue(hiddenDirKey(dir), true)
		}
		r.dir = dir
		r.fixedDir = name.Dir
		return Next
	}, nil
}

// harakiri builds harakiri:SECONDS, which sets the request timeout, measured from now; 0 removes it. On timeout uWSGI
// kills the worker, whereas cohort cancels the request's context and responds with 504.
func harakiri(args string, s *RuleScope) (Action, error) {
	text := s.ParseTemplate(args)
	if constant, ok := text.Constant(); ok {
		if n, err := strconv.Atoi(constant); err != nil || n < 0 {
			return nil, fmt.Errorf("%q is not a number of seconds", constant)
		}
	}
	const maxSeconds = 1 << 30 // about 34 years
	return func(r *Request) Verdict {
		seconds := min(max(ParseLeadingInt(text.Expand(r)), 0), maxSeconds)
		r.SetTimeout(time.Duration(seconds) * time.Second)
		return Next
	}, nil
}

// setModifier builds setmodifier1:N and setmodifier2:N, which select the request's handler.
func setModifier(field func(*Request) *uint8) ActionBuilder {
	return func(args string, _ *RuleScope) (Action, error) {
		n, err := strconv.ParseUint(strings.TrimSpace(args), 10, 8)
		if err != nil {
			return nil, fmt.Errorf("%q is not a valid modifier: expected a number from 0 to 255", args)
		}
		return func(r *Request) Verdict {
			*field(r) = uint8(n)
			return Next
		}, nil
	}
}

func modifier1(r *Request) *uint8 { return &r.Modifier1 }
func modifier2(r *Request) *uint8 { return &r.Modifier2 }

// noopAction builds a uWSGI action that does not apply to cohort. It does nothing, and produces a notice with the
// reason.
func noopAction(reason string) ActionBuilder {
	return func(_ string, s *RuleScope) (Action, error) {
		s.Noticef("%s: has no effect: %s", s.Name, reason)
		return func(*Request) Verdict { return Next }, nil
	}
}

// unsupportedAction builds a uWSGI action that cohort cannot implement. Using it is a configuration error, because
// ignoring it would change the meaning of the rules.
func unsupportedAction(message string) ActionBuilder {
	return func(string, *RuleScope) (Action, error) { return nil, errors.New(message) }
}
