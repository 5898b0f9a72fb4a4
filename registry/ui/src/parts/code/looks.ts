/** The editor's theme, which uses the colours of the page. */

import { HighlightStyle, syntaxHighlighting } from "@codemirror/language";
import { EditorView } from "@codemirror/view";
import { tags } from "@lezer/highlight";

const colours = syntaxHighlighting(
  HighlightStyle.define([
    { tag: [tags.propertyName, tags.definition(tags.propertyName)], color: "var(--accent)" },
    { tag: [tags.string, tags.special(tags.string)], color: "var(--good)" },
    { tag: [tags.number, tags.bool, tags.null, tags.atom], color: "var(--warn)" },
    { tag: [tags.heading, tags.keyword, tags.labelName, tags.typeName], color: "light-dark(#7a3aa8, #cfa5f0)" },
    { tag: [tags.comment, tags.meta], color: "var(--faint)" },
  ]),
);

/** The changed part of a line. All syntax colours stay readable on it. */
const changed = (colour: string) => ({
  background: `color-mix(in srgb, ${colour} 10%, transparent)`,
  boxShadow: `inset 0 -2px ${colour}`,
});

const theme = EditorView.theme({
  "&": { color: "var(--text)", fontSize: "13px" },
  "&.cm-focused": { outline: "none" },
  ".cm-scroller": { fontFamily: "var(--mono)", lineHeight: "1.55" },
  ".cm-content": { caretColor: "var(--text)", padding: "0.6rem 0", minHeight: "var(--editor-height, 100%)" },
  ".cm-cursor": { borderLeftColor: "var(--text)" },
  "&.cm-focused > .cm-scroller > .cm-selectionLayer .cm-selectionBackground, .cm-selectionBackground":
    { background: "color-mix(in srgb, var(--accent) 30%, transparent)" },
  ".cm-gutters": { background: "none", color: "var(--faint)", border: "0", paddingLeft: "0.4rem" },
  ".cm-activeLine, .cm-activeLineGutter": { background: "color-mix(in srgb, var(--accent) 7%, transparent)" },
  ".cm-matchingBracket, &.cm-focused .cm-matchingBracket": { background: "var(--accent-bg)" },
  ".cm-mistake": { background: "var(--bad-bg)", boxShadow: "inset 3px 0 var(--bad)" },
  ".cm-news": { background: "var(--accent-bg)", boxShadow: "inset 3px 0 var(--accent)" },
  ".cm-authors": { color: "var(--faint)", paddingRight: "0.8rem", maxWidth: "17rem", overflow: "hidden", whiteSpace: "nowrap" },
  // Differences
  "&.cm-merge-a .cm-changedLine, .cm-deletedChunk": { backgroundColor: "var(--bad-bg)" },
  "&.cm-merge-b .cm-changedLine, .cm-inlineChangedLine": { backgroundColor: "var(--good-bg)" },
  "&.cm-merge-a .cm-changedText, .cm-deletedChunk .cm-deletedText": changed("var(--bad)"),
  "&.cm-merge-b .cm-changedText": changed("var(--good)"),
  "&.cm-merge-a .cm-changedLineGutter, .cm-deletedLineGutter": { background: "var(--bad)" },
  "&.cm-merge-b .cm-changedLineGutter": { background: "var(--good)" },
  ".cm-deletedChunk button": { font: "inherit", color: "var(--text)", background: "var(--raised)", border: "1px solid var(--line)" },
  "& .cm-line ~ .cm-collapsedLines, & .cm-collapsedLines": { background: "var(--hover)", color: "var(--faint)" },
  ".cm-collapsedLines:before, .cm-collapsedLines:after": { content: '"···"' },
});

export const looks = [theme, colours];
