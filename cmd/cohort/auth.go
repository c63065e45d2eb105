package main

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cohortd/cohort/api"
)

func (c *client) authCommand() *cobra.Command {
	cmd := group(&cobra.Command{Use: "auth", Short: "Try a login by the rules of a node"})
	cmd.AddCommand(c.authTestCommand())
	return cmd
}

func (c *client) authTestCommand() *cobra.Command {
	var stdin bool
	var from string
	cmd := &cobra.Command{
		Use: "test ROUTE USER", Short: "Ask for a password, and say what each rule answers to it", Args: exactly(2),
		Long: `Asks for a password, has the rules of a running node judge it, and says which
rules were asked, what each answered, and why. ROUTE is a path, or a URL where
rules look at the host: the rules are asked whose tests such a request passes as
it comes; what rules before would change of it, and where they would lead it, is
not followed. Or ROUTE is the place, the action or the realm of one rule, as
"cohort status" shows them.

The node keeps nothing of the password and logs nothing of it. Servers are
asked, whatever the node remembers. A failure is not counted by auth-throttle,
but whom that turns away is turned away here, too: --client is the address that
is looked at. A server may count a failure, as it does any.

Ends with 0 when the user is let in, with 1 when not or when no rule asks there,
and with 2 when nobody can have such a name or password.`,
		ValidArgsFunction: c.authRules,
		RunE: func(cmd *cobra.Command, args []string) error {
			node, err := c.dial()
			if err != nil {
				return err
			}
			password, err := readPassword(cmd, stdin, fmt.Sprintf("password of %s: ", args[1]))
			if err != nil {
				return err
			}
			t, err := node.AuthTest(cmd.Context(), api.AuthTest{Route: args[0], User: args[1], Password: password, Client: from})
			if err != nil {
				return err
			}
			if err := c.show(cmd, t, func(w io.Writer) { printTested(w, t) }); err != nil || t.LetIn {
				return err
			}
			return notLetIn(args[1], t)
		},
	}
	cmd.Flags().BoolVar(&stdin, "password-stdin", false, "read the password from the standard input, up to the end of the line")
	cmd.Flags().StringVar(&from, "client", "", "the `address` that the login is to come from (default: none)")
	return cmd
}

// completeAuthRule provides shell completion for the locations of authentication rules.
func (c *client) authRules(cmd *cobra.Command, args []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
	var places []string
	if node, err := c.dial(); err == nil && len(args) == 0 {
		s, _ := node.Status(cmd.Context()) // on error there are no completions
		for _, a := range s.Auth {
			places = append(places, a.Rules...)
		}
	}
	return places, cobra.ShellCompDirectiveNoFileComp
}

func printTested(w io.Writer, t api.AuthTested) {
	fmt.Fprintln(w, "RULE\tACTION\tCHALLENGE\tOUTCOME\tTOOK\tWHY")
	for _, r := range t.Rules {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", r.Rule, r.Action, r.Challenge, r.Outcome, r.Took.Round(10*time.Microsecond), oneLine(r.Reason))
	}
	if last := t.Rules[len(t.Rules)-1]; t.LetIn {
		fmt.Fprintf(w, "\nlet in as %s", last.User)
		if len(last.Groups) > 0 {
			fmt.Fprintf(w, ", in the groups %s", strings.Join(last.Groups, ", "))
		}
		fmt.Fprintln(w)
	}
}

func notLetIn(user string, t api.AuthTested) error {
	text := "the last rule lets the request go on, as nobody's"
	if t.Status != 0 {
		text = fmt.Sprintf("a client would be answered %d %s", t.Status, http.StatusText(t.Status))
	}
	return &api.Error{Kind: api.Failed, Text: fmt.Sprintf("%s is not let in: %s", user, text)}
}

// maxPasswordBytes limits the password input. It exceeds what any rule accepts.
const mostTyped = 64 << 10

// readPassword reads one line from stdin, or else from the terminal with echo disabled.
func readPassword(cmd *cobra.Command, stdin bool, prompt string) ([]byte, error) {
	if !stdin {
		return typed(cmd.Context(), "/dev/tty", prompt)
	}
	text, err := io.ReadAll(io.LimitReader(cmd.InOrStdin(), mostTyped))
	if err != nil {
		return nil, fmt.Errorf("read the password: %w", err)
	}
	line, _, _ := bytes.Cut(text, []byte("\n"))
	return bytes.TrimSuffix(line, []byte("\r")), nil
}
