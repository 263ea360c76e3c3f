// The parts of CodeMirror that the console uses.

export { autocompletion } from '@codemirror/autocomplete';
export { defaultKeymap, history, historyKeymap, indentWithTab } from '@codemirror/commands';
export { yaml } from '@codemirror/lang-yaml';
export { ensureSyntaxTree, foldGutter, foldKeymap, syntaxHighlighting, syntaxTree } from '@codemirror/language';
export { forEachDiagnostic, forceLinting, linter, lintKeymap } from '@codemirror/lint';
export { highlightSelectionMatches, search, searchKeymap } from '@codemirror/search';
export { StateEffect, Transaction } from '@codemirror/state';
export { EditorView, highlightActiveLineGutter, highlightSpecialChars, keymap, lineNumbers } from '@codemirror/view';
export { classHighlighter } from '@lezer/highlight';
