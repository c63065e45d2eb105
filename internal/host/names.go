package host

import (
	"fmt"
	"strings"
)

// maxListed is the number of items that a message lists in full.
const maxListed = 5

// ListNames joins the names of nodes for a message. It abbreviates a long list, as in "n1, n2, n3 and 27 more".
func ListNames(names []string) string {
	if len(names) <= maxListed {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:3], ", "), len(names)-3)
}
