/** Marks the line of the first syntax error, shortly after each edit. */

import { StateEffect, StateField, type Extension } from "@codemirror/state";
import { Decoration, EditorView, ViewPlugin, type DecorationSet } from "@codemirror/view";
import type { Format } from "../../lib/value";
import { check, type Problem } from "./problems";

const PAUSE_MS = 250;

const setLine = StateEffect.define<number | null>();
const mark = Decoration.line({ class: "cm-mistake" });

const marks = StateField.define<DecorationSet>({
  create: () => Decoration.none,
  update(shown, change) {
    const set = change.effects.find((each) => each.is(setLine));
    if (!set) return shown.map(change.changes);
    return set.value === null ? Decoration.none : Decoration.set(mark.range(set.value));
  },
  provide: (field) => EditorView.decorations.from(field),
});

export type LineProblem = (Problem & { line: number }) | null;

export function findMistakes(format: Format, report: (problem: LineProblem) => void): Extension {
  async function look(view: EditorView): Promise<void> {
    const { doc } = view.state;
    const problem = await check(doc.toString(), format);
    if (doc !== view.state.doc) return; // a newer edit starts another check
    const line = problem && doc.lineAt(Math.min(problem.from, doc.length));
    view.dispatch({ effects: setLine.of(line?.from ?? null) });
    report(problem && line && { ...problem, line: line.number });
  }

  const plugin = ViewPlugin.define((view) => {
    let timer = setTimeout(() => look(view));
    return {
      update({ docChanged }) {
        if (!docChanged) return;
        clearTimeout(timer);
        timer = setTimeout(() => look(view), PAUSE_MS);
      },
      destroy: () => clearTimeout(timer),
    };
  });
  return [marks, plugin];
}
