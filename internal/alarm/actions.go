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

// tell tells somebody of an event. A *refusal says whether it makes sense to try again.
type tell func(ctx context.Context, e report.Event) error

// outlet is what an action may use.
type outlet struct {
	name string // of the alarm
	log  *slog.Logger
	dial func(ctx context.Context, network, addr string) (net.Conn, error)
}

// refusal is an answer that is not yes.
type refusal struct {
	err   error
	wait  time.Duration // that was asked for; 0: none
	final bool          // the answer will always be this
}

func (r *refusal) Error() string { return r.err.Error() }
func (r *refusal) Unwrap() error { return r.err }

// actions is the whole menu: all that an alarm can do.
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
		"xmpp":   refused("cohort does not speak XMPP: use cmd:COMMAND with a program that does, or http:URL of a gateway"),
		"speech": refused("cohort cannot speak: use cmd:COMMAND with a program that can, such as espeak"),
	}
}

// Mute says why alarms of an action tell nobody, and what to use instead; it is empty where they do.
func Mute(action string) (why string) {
	switch action {
	case "signal":
		return "uWSGI's signals reach its workers, which are not there: use cmd:COMMAND"
	case "mule":
		return "uWSGI's mules are not there: use cmd:COMMAND, or http:URL of a program that waits for messages"
	}
	return ""
}

// toNobody lets an ini of uWSGI start. Each event counts as one that was not delivered, and the log says so.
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

// commandTime is what a command has at most.
const commandTime = 30 * time.Second

// toCommand gives the message to a command, which is run once: nobody knows what a failed one has done.
func toCommand(command string) (Spec, error) {
	if strings.TrimSpace(command) == "" {
		return Spec{}, errors.New("the command is missing")
	}
	return Spec{open: func(o outlet) tell {
		return func(ctx context.Context, e report.Event) error {
			said, err := shell(ctx, command, e.Line()+"\n", "COHORT_ALARM="+o.name, "COHORT_EVENT="+e.Kind, "COHORT_NODE="+e.Node)
			if said != "" {
				o.log.Info("command of an alarm", "said", said)
			}
			if err != nil {
				return &refusal{err: err, final: true}
			}
			return nil
		}
	}}, nil
}

// shell runs a command in a process group of its own, all of which dies when it takes too long.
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
		err = fmt.Errorf("the command took too long: %w", ctx.Err())
	case errors.Is(err, exec.ErrWaitDelay): // it has left something in the background
		err = nil
	}
	return strings.TrimSpace(string(out.kept)), err
}

// head keeps the beginning of what is written to it.
type head struct{ kept []byte }

const mostSaid = 4 << 10

func (h *head) Write(p []byte) (int, error) {
	h.kept = append(h.kept, p[:min(len(p), mostSaid-len(h.kept))]...)
	return len(p), nil
}
