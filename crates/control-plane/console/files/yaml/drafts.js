// Unsaved texts of editors, which outlive their pages.
//
// They may contain Secrets, and pods serve pages that can read this origin's storage. So they are kept only in memory,
// and the browser asks before it unloads them.

/** The drafts, by what they edit. */
export const drafts = new Map();

let author;

/** Says who is logged in. Drafts survive an expired login, but never pass to another user. */
export function draftAs(username) {
  if (username !== author) drafts.clear();
  author = username;
}

addEventListener('beforeunload', (event) => drafts.size > 0 && event.preventDefault());
