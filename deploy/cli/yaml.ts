import { isObject } from '@hayate/crds/object-meta.ts';
import { parseOptional } from '@hayate/crds/optional-input.ts';
import { type Document, isNode, LineCounter, parseAllDocuments, visit } from 'yaml';
import { applyDialect, mergeProblems, type SyntaxProblem, textProblems } from './yaml-dialect.ts';

/** A 1-based position in a file. */
export interface Position {
  line: number;
  column?: number;
}

export type ParsedDocument =
  | { ok: true; value: unknown; positionOf: (field: string) => Position | undefined }
  | { ok: false; problems: (Position & { message: string })[] };

/**
 * Parses all documents of a YAML or JSON file, as kubectl does. Never throws: errors are returned with their positions.
 */
export function parseYaml(content: string): ParsedDocument[] {
  // kubectl reads a file line by line, and ends every line with a line feed.
  const text = `${content.replaceAll('\r\n', '\n')}${content.endsWith('\n') ? '' : '\n'}`;
  const isJson = isObject(parseOptional(text));
  const lines = new LineCounter();
  const documents = parseAllDocuments(text, { lineCounter: lines, logLevel: 'error', schema: 'failsafe', merge: true });
  const failure = (problems: readonly SyntaxProblem[]): ParsedDocument => ({
    ok: false,
    problems: problems.map(({ offset, message }) => {
      const { line, col } = lines.linePos(offset);
      return { line, column: col, message };
    }),
  });
  const parse = (document: Document.Parsed): ParsedDocument => {
    const invalid = problemsOf(document, text);
    const problems = invalid.length > 0 ? invalid : applyDialect(document, text, isJson);
    if (problems.length > 0) return failure(problems);
    try {
      const value: unknown = JSON.parse(JSON.stringify(document.toJS()));
      const overridden = mergeProblems(document);
      if (overridden.length > 0) return failure(overridden);
      return { ok: true, value, positionOf: (field) => positionOf(document, lines, field) };
    } catch (error) {
      // Aliases can cause errors: toJS throws if they expand too far, and JSON.stringify throws if they are circular.
      const { message } = error as Error;
      const why = message.startsWith('Converting circular') ? 'an alias refers to its own anchor' : message;
      return { ok: false, problems: [{ line: 1, message: why }] };
    }
  };
  const parsed = documents.map(parse);
  const unreadable = isJson || parsed.some(({ ok }) => !ok) ? [] : textProblems(text, documents);
  return unreadable.length > 0 ? [failure(unreadable)] : parsed;
}

function problemsOf(document: Document.Parsed, text: string): SyntaxProblem[] {
  const problems = document.errors.map(({ code, pos, message }) => {
    if (code === 'DUPLICATE_KEY') {
      const [key = ''] = /^[^:\s]+/.exec(text.slice(pos[0])) ?? [];
      return { offset: pos[0], message: `the key ${key} is a duplicate; remove one of the two` };
    }
    if (message.startsWith('Maximum call stack')) return { offset: pos[0], message: 'is nested too deeply' };
    return { offset: pos[0], message: message.split(/ at line |:?\n/)[0] ?? message };
  });
  if (problems.length > 0) return problems.filter((p, i) => problems.findIndex((q) => q.message === p.message) === i);
  visit(document, {
    Alias(_, alias) {
      if (alias.resolve(document) !== undefined) return;
      const message = `there is no anchor &${alias.source} before the alias *${alias.source}; a string that starts with * needs quotes`;
      problems.push({ offset: alias.range?.[0] ?? 0, message });
    },
  });
  return problems;
}

/** Finds the line of a field such as `spec.workers[0].name`. If the field is absent, uses its nearest ancestor. */
function positionOf(document: Document.Parsed, lines: LineCounter, field: string): Position | undefined {
  const path = field.match(/[^.[\]]+/g) ?? [];
  for (let length = path.length; length >= 0; length--) {
    const keys = path.slice(0, length).map((key) => (/^\d+$/.test(key) ? Number(key) : key));
    const node = length === 0 ? document.contents : document.getIn(keys, true);
    if (isNode(node) && node.range) return { line: lines.linePos(node.range[0]).line };
  }
  return undefined;
}
