package alarm

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/cohortd/cohort/internal/alarm/report"
)

// sendFunc makes one attempt to deliver an event. It can return a *deliveryError to control retries.
type tell func(ctx context.Context, e report.Event) error

// senderDeps holds the dependencies of a sendFunc.
type outlet struct {
	name string // name of the alarm
	log  *slog.Logger
	dial func(ctx context.Context, network, addr string) (net.Conn, error)
}

// deliveryError is a failed delivery attempt, with instructions for retrying it.
type refusal struct {
	err   error
	wait  time.Duration // delay requested by the server; 0 if none
	final bool          // a retry cannot succeed
}

func (r *refusal) Error() string { return r.err.Error() }
func (r *refusal) Unwrap() error { return r.err }

// actionParsers returns the argument parser of each alarm action, by action name.
func actions() map[string]func(args string) (Spec, error) {
	return map[string]func(string) (Spec, error){
		"log":      toLog,
		"cmd":      toCommand,
		"http":     toHTTP("http", postJSON),
		"https":    toHTTP("https", postJSON),
		"curl":     toURL,
		"smtp":     toMail("smtp"),
		"smtps":    toMail("smtps"),
		"airbrake": toAirbrake,
		"sentry":   toSentry,

		"signal": toNobody("signal"),
		"mule":   toNobody("mule"),
		"xmpp":   refused("XMPP is not supported: use cmd:COMMAND with an XMPP client, or http:URL with an XMPP gateway"),
		"speech": refused("speech output is not supported: use cmd:COMMAND with a program such as espeak"),
	}
}

// UnsupportedReason explains why an action is accepted but cannot deliver anything, and suggests an alternative. It
// returns "" for all other actions.
func Mute(action string) (why string) {
	switch action {
	case "signal":
		return "cohort has no uWSGI workers to signal: use cmd:COMMAND"
	case "mule":
		return "alarms cannot be sent to mules: use cmd:COMMAND, or http:URL with a service that receives them"
	}
	return ""
}

// undeliverableAction returns a parser that accepts a uWSGI action that cohort cannot perform, so that the node still
// starts. Each event is logged and counted as a failed delivery.
func toNobody(action string) func(string) (Spec, error) {
	return func(string) (Spec, error) {
		return Spec{open: func(outlet) tell {
			return func(context.Context, report.Event) error {
				return &refusal{err: errors.New(action + ": " + Mute(action)), final: true}
			}
		}}, nil
	}
}

func refused(why string) func(string) (Spec, error) {
	return func(string) (Spec, error) { return Spec{}, errors.New(why) }
}

func toLog(string) (Spec, error) {
	return Spec{open: func(o outlet) tell {
		return func(ctx context.Context, e report.Event) error {
			level := slog.LevelWarn
			switch e.Level {
			case report.Error:
				level = slog.LevelError
			case report.Info:
				level = slog.LevelInfo
			}
			o.log.Log(ctx, level, "alarm", "kind", e.Kind, "text", e.Line())
			return nil
		}
	}}, nil
}

// commandTimeout limits the run time of an alarm's command.
const commandTime = 30 * time.Second

// parseCommandAction parses cmd:COMMAND, which passes the message to a shell command on stdin. A failed command is not
// retried, because it may have had side effects.
func toCommand(command string) (Spec, error) {
	if strings.TrimSpace(command) == "" {
		return Spec{}, errors.New("the command is missing")
	}
	return Spec{open: func(o outlet) tell {
		return func(ctx context.Context, e report.Event) error {
			said, err := shell(ctx, command, e.Line()+"\n", "COHORT_ALARM="+o.name, "COHORT_EVENT="+e.Kind, "COHORT_NODE="+e.Node)
			if said != "" {
				o.log.Info("alarm command output", "output", said)
			}
			if err != nil {
				return &refusal{err: err, final: true}
			}
			return nil
		}
	}}, nil
}

// runShell runs a command in its own process group and returns the start of its output. On timeout it kills the whole
// group.
func shell(ctx context.Context, command, input string, env ...string) (said string, err error) {
	ctx, cancel := context.WithTimeout(ctx, commandTime)
	defer cancel()
	var out head
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", command)
	cmd.Env = append(os.Environ(), env...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(input), &out, &out
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Second
	err = cmd.Run()
	switch {
	case ctx.Err() != nil:
		err = fmt.Errorf("command timed out: %w", ctx.Err())
	case errors.Is(err, exec.ErrWaitDelay): // a background process still holds the output pipe
		err = nil
	}
	return strings.TrimSpace(string(out.kept)), err
}

// prefixBuffer is a writer that keeps the first maxOutputBytes bytes and discards the rest.
type head struct{ kept []byte }

const mostSaid = 4 << 10

func (h *head) Write(p []byte) (int, error) {
	h.kept = append(h.kept, p[:min(len(p), mostSaid-len(h.kept))]...)
	return len(p), nil
}
