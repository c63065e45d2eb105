package main

import (
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"
)

// manPageCommand prints cohort(1) for packaging/generated. It does not use cobra's generator, which would link a Markdown
// renderer into every node.
func manPageCommand() *cobra.Command {
	return &cobra.Command{
		Use: "man-page", Hidden: true, Args: exactArgs(0),
		Run: func(cmd *cobra.Command, _ []string) { writeManPage(cmd.OutOrStdout(), cmd.Root()) },
	}
}

// manPageEnd contains the sections that do not come from the command tree.
const manPageEnd = `.SH EXIT STATUS
.TP
.B 0
Success.
.TP
.B 1
Failure.
.TP
.B 2
Usage or configuration error.
.TP
.B 3
The node is unreachable.
.TP
.B 4
No lord, an unhealthy legion or no quorum.
.TP
.B 5
The cluster is degraded.
.TP
.B 6
The node has left its cluster.
.TP
.B 75
.B cohort lock
did not acquire the lock. Otherwise it exits with the code of its command.
.TP
.B 76
.B cohort lock
lost the lock while its command ran.
.SH FILES
.TP
.I /etc/cohort/cohort.ini
The configuration of the systemd service.
.B cohort options
lists the options.
.TP
.I ` + serviceDataDir + `
The data directory of the systemd service.
.TP
.I /etc/cohort/gateway.ini
The configuration of cohort-gateway.service.
.TP
.I ` + gatewayDataDir + `
Its data directory. Commands use it by default only if no voter is configured on the machine.
.SH SEE ALSO
https://github.com/cohortd/cohort
`

// writeManPage writes the help of root and all its visible subcommands as one page in man(7) format.
func writeManPage(w io.Writer, root *cobra.Command) {
	fmt.Fprint(w, ".TH COHORT 1 \"\" cohort\n")
	fmt.Fprint(w, ".nh\n.ad l\n") // do not hyphenate option names or stretch lines
	fmt.Fprintf(w, ".SH NAME\ncohort \\- %s\n", escapeRoff(root.Short))
	fmt.Fprint(w, ".SH SYNOPSIS\n.B cohort\n.I command\n.RI [ flags ]\n.SH DESCRIPTION\n")
	writeManText(w, root.Long)
	fmt.Fprint(w, ".SH OPTIONS\n")
	writeManText(w, flagUsages(manWidth, root.PersistentFlags()))

	for _, group := range root.Groups() {
		fmt.Fprintf(w, ".SH COMMANDS: %s\n", strings.ToUpper(strings.TrimSuffix(group.Title, ":")))
		for _, cmd := range root.Commands() {
			if cmd.GroupID == group.ID {
				writeManCommand(w, cmd)
			}
		}
	}
	fmt.Fprint(w, manPageEnd)
}

// manWidth is the number of columns that man leaves for text in a terminal of 80.
const manWidth = 71

func writeManCommand(w io.Writer, cmd *cobra.Command) {
	if !cmd.IsAvailableCommand() {
		return
	}

	fmt.Fprintf(w, ".SS %s\n", escapeRoff(cmd.Parent().CommandPath()+" "+cmd.Use))
	if cmd.Long == "" {
		writeManText(w, cmd.Short+".")
	}

	writeManText(w, cmd.Long)
	writeManText(w, flagUsages(manWidth, cmd.LocalFlags()))
	if cmd.Example != "" {
		writeManText(w, "Examples:\n"+cmd.Example)
	}

	for _, sub := range cmd.Commands() {
		writeManCommand(w, sub)
	}
}

// writeManText writes help text. Prose is filled to the width of the terminal. Lines that are indented or contain
// columns keep their layout.
func writeManText(w io.Writer, text string) {
	for paragraph := range strings.SplitSeq(text, "\n\n") {
		if paragraph == "" {
			continue
		}
		fmt.Fprintln(w, ".PP")
		for line := range strings.SplitSeq(strings.Trim(paragraph, "\n"), "\n") {
			if strings.Contains(line, "  ") || strings.HasPrefix(line, "\t") {
				fmt.Fprintf(w, ".nf\n%s\n.fi\n", escapeRoff(line))
			} else {
				fmt.Fprintln(w, escapeRoff(line))
			}
		}
	}
}

// roffEscapes keeps characters in their ASCII form, so that commands can be copied from the page.
var roffEscapes = strings.NewReplacer(`\`, `\e`, "-", `\-`, "'", `\(aq`, `"`, `\(dq`, "`", `\(ga`, "~", `\(ti`, "^", `\(ha`)

// escapeRoff escapes one line of text.
func escapeRoff(line string) string {
	line = roffEscapes.Replace(line)
	if strings.HasPrefix(line, ".") { // would be a request
		return `\&` + line
	}
	return line
}
