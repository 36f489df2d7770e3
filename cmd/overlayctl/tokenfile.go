package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"unicode"

	"github.com/spf13/cobra"
	encodings "golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

const (
	// maxTokenFile is the size limit for a token file, in bytes. The daemon enforces its own limit.
	maxTokenFile = 4096
	// tokenPrefix is what every token begins with.
	tokenPrefix = "OVLTKN-"
)

// readToken reads a token from a file, or the standard input for "-".
func (a *app) readToken(file string) (string, error) {
	in, from := a.stdin, "the standard input"
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return "", fmt.Errorf("read the token: %w", err)
		}
		defer f.Close()
		in, from = f, file
	}
	b, err := io.ReadAll(io.LimitReader(in, maxTokenFile+1))
	switch {
	case err != nil:
		return "", fmt.Errorf("read the token: %w", err)
	case len(b) > maxTokenFile:
		return "", fmt.Errorf("read the token: %s has more than %d bytes: it should hold the token alone", from, maxTokenFile)
	}
	// Editors and shells of Windows write UTF-16, or a byte order mark.
	if text, _, err := transform.Bytes(encodings.BOMOverride(transform.Nop), b); err == nil {
		b = text
	}
	token, err := findToken(string(b))
	if err != nil {
		return "", fmt.Errorf("read the token: %s %w", from, err)
	}
	return token, nil
}

// findToken extracts the token from text, which may be the full output of `overlayctl token show` for one role.
func findToken(text string) (string, error) {
	// Chats and web pages add their own quotes and spaces, and invisible characters such as soft hyphens.
	text = strings.Map(func(r rune) rune {
		switch {
		case unicode.Is(unicode.Cf, r):
			return -1
		case unicode.Is(unicode.Quotation_Mark, r), strings.ContainsRune("`=:,;", r): // as in TOKEN=..., YAML or JSON
			return ' '
		}
		return r
	}, text)
	words := strings.Fields(text)
	tokens := slices.DeleteFunc(slices.Clone(words), func(w string) bool { return !strings.HasPrefix(w, tokenPrefix) })
	slices.Sort(tokens)
	tokens = slices.Compact(tokens)
	switch {
	case len(words) == 0:
		return "", errors.New("is empty: write into it what `overlayctl token show worker --quiet` prints on a manager")
	case len(tokens) > 1:
		return "", fmt.Errorf("holds %d tokens: keep only the one for this node's role", len(tokens))
	case len(tokens) == 1:
		return tokens[0], nil
	}
	return strings.Join(words, " "), nil // let the daemon explain why it is invalid
}

func tokenFlags(cmd *cobra.Command, token, file *string) {
	cmd.Flags().StringVar(token, "token", "", "join `token`, or - for standard input")
	cmd.Flags().StringVar(file, "token-file", "", "`file` containing the join token, or - for standard input")
	completeFlag(cmd, "token", completeNothing())
	completeFlag(cmd, "token-file", completeFile())
}

// tokenOf returns the token given by --token or --token-file.
func (a *app) tokenOf(token, file string) (string, error) {
	if token == "-" || file != "" {
		return a.readToken(cmp.Or(file, token))
	}
	if found, err := findToken(token); err == nil {
		return found, nil
	}
	return token, nil
}
