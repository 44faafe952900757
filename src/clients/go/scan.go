package quorate

import (
	"context"
	"net/http"
	"strconv"
)

// ScanOptions configures a scan.
type ScanOptions struct {
	// Prefix selects the keys that begin with it. It must be UTF-8.
	Prefix string
	// PageSize is the most entries that one request reads. The default is that of the cluster.
	PageSize int
	// Consistency is the guarantee of each page.
	Consistency Consistency
}

// Scanner iterates over entries, in the style of bufio.Scanner. It needs no closing, and is not safe for concurrent
// use.
type Scanner struct {
	client  *Client
	ctx     context.Context
	options ScanOptions

	page       []entryBody
	cursor     string
	isLastPage bool
	entry      Entry
	err        error
}

// Scan returns an iterator over the namespace's entries, in no particular order. A key that exists throughout the
// scan appears exactly once, but the entries are not a snapshot. Each page is a call with its own timeout.
func (c *Client) Scan(ctx context.Context, options ScanOptions) *Scanner {
	return &Scanner{client: c, ctx: ctx, options: options, err: checkUTF8("prefix", options.Prefix)}
}

// Next advances to the next entry. It returns false at the end, and after an error.
func (s *Scanner) Next() bool {
	for len(s.page) == 0 {
		if s.err != nil || s.isLastPage {
			return false
		}
		s.err = s.readPage()
	}

	s.entry, s.page = s.page[0].entry(), s.page[1:]
	return true
}

// Entry returns the entry that Next has advanced to.
func (s *Scanner) Entry() Entry { return s.entry }

// Err returns the error that has ended the scan, or nil if the scan is complete.
func (s *Scanner) Err() error { return s.err }

type pageBody struct {
	Entries []entryBody `json:"entries"`
	Cursor  string      `json:"cursor"`
}

// isComplete reports whether the response has its required field. It does not mean that the scan has ended.
func (b pageBody) isComplete() bool { return b.Entries != nil }

func (s *Scanner) readPage() error {
	r := newRequest(classRead, http.MethodGet, s.client.namespacePath("kv"))
	r.query.Set("prefix", s.options.Prefix)
	r.with(s.options.Consistency)
	if s.options.PageSize != 0 {
		r.query.Set("limit", strconv.Itoa(s.options.PageSize))
	}
	if s.cursor != "" {
		r.query.Set("cursor", s.cursor)
	}

	body, err := fetch[pageBody](s.ctx, s.client, r)
	if err != nil {
		return err
	}
	s.page, s.cursor, s.isLastPage = body.Entries, body.Cursor, body.Cursor == ""
	return nil
}
