/**
 * The dialect of YAML that kubectl reads, which is neither version 1.1 nor version 1.2. Sources: resolve.go and
 * scannerc.go of go.yaml.in/yaml/v2, and the YAMLReader of k8s.io/apimachinery.
 *
 * Values get the types that kubectl gives them. A document is refused if kubectl cannot parse it, or if kubectl would
 * silently rename or override one of its keys.
 */
import { isObject } from '@hayate/crds/object-meta.ts';
import { type Document, isCollection, isNode, isScalar, type Node, type Scalar, visit, type YAMLMap } from 'yaml';

/** `offset` is an index into the text of the file. */
export interface SyntaxProblem {
  offset: number;
  message: string;
}

const spellings: readonly [string, boolean | null | number][] = [
  ['y Y yes Yes YES true True TRUE on On ON', true],
  ['n N no No NO false False FALSE off Off OFF', false],
  ['~ null Null NULL', null],
  ['.nan .NaN .NAN', Number.NaN],
  ['.inf .Inf .INF +.inf +.Inf +.INF', Infinity],
  ['-.inf -.Inf -.INF', -Infinity],
];
const keywords = new Map(spellings.flatMap(([words, value]) => words.split(' ').map((word) => [word, value] as const)));

/** Returns the value of an unquoted scalar. An integer is a bigint, so that the caller can notice a loss of digits. */
function plainValue(text: string): string | number | bigint | boolean | null {
  if (text === '') return null;
  const keyword = keywords.get(text);
  if (keyword !== undefined) return keyword;
  // A number that starts with a point may have underscores only between digits. Other numbers may have them anywhere.
  const digits = text.replaceAll(text.startsWith('.') ? /(?<=\d)_(?=\d)/g : /(?<=.)_/g, '');
  // Go also accepts the sign of a binary number after its prefix.
  const signed = digits.replace(/^0b([-+])/, (_, sign: string) => `${sign}0b`);
  const [, sign, magnitude] = /^([-+]?)(0x[\da-f]+|0b[01]+|0o?[0-7]+|\d+)$/i.exec(signed) ?? [];
  if (magnitude !== undefined) {
    const unsigned = BigInt(/^0[0-7]+$/.test(magnitude) ? `0o${magnitude}` : magnitude);
    return sign === '-' ? -unsigned : unsigned;
  }
  const isFloat = /^[-+]?(\.\d+|\d+(\.\d*)?)(e[-+]?\d+)?$/i.test(digits) && Number.isFinite(Number(digits));
  return isFloat ? Number(digits) : text;
}

/**
 * Gives the unquoted scalars of `document` their types, and returns the problems that kubectl would have with it.
 * @param document parsed from `text` with the failsafe schema, in which every scalar is a string
 * @param isJson kubectl reads a JSON file with a JSON parser, which accepts all of JSON's escapes
 */
export function applyDialect(document: Document.Parsed, text: string, isJson: boolean): SyntaxProblem[] {
  const problems: SyntaxProblem[] = [];
  visit(document, {
    Node(role, node, ancestors) {
      const isKey = role === 'key';
      const isInFlow = ancestors.some((ancestor) => isCollection(ancestor) && ancestor.flow);
      let message = propertyProblem(node);
      if (isKey && !isJson) message ??= keyProblem(node, text);
      if (isScalar(node)) {
        if (node.type === 'PLAIN' && isInFlow) message ??= flowProblem(node, text);
        if (node.type === 'PLAIN') message ??= resolveScalar(node, isKey);
        if (node.type === 'QUOTE_DOUBLE' && !isJson) message ??= escapeProblem(node, text);
        if (node.type?.startsWith('BLOCK')) message ??= blockProblem(node, text);
      }
      if (message !== undefined) problems.push({ offset: offsetOf(node), message });
    },
  });
  return problems;
}

const offsetOf = (node: unknown) => (isNode(node) ? (node.range?.[0] ?? 0) : 0);

function propertyProblem({ tag, anchor }: Node): string | undefined {
  if (tag !== undefined) return 'tags such as !!str are not supported; remove the tag, and put a string in quotes';
  if (anchor !== undefined && !/^[\w-]+$/.test(anchor))
    return `kubectl cannot read the anchor &${anchor}; use only the characters A-Z, a-z, 0-9, - and _`;
  return undefined;
}

function keyProblem(key: Node, text: string): string | undefined {
  if (!isScalar(key)) return 'a key must be a string; to use brackets or braces in a string, put it in quotes';
  const [start = 0, end = 0] = key.range ?? [];
  const [untilColon] = /^(\s|#.*\n)*:/.exec(text.slice(end)) ?? [];
  const spansLines = untilColon !== undefined && `${text.slice(start, end)}${untilColon}`.includes('\n');
  return spansLines ? 'write this key and its colon on one line, as in key: value' : undefined;
}

function flowProblem({ source = '', range }: Scalar, text: string): string | undefined {
  // The advice does not repeat the string, because the CLI's output masks the query of a URL.
  const [unreadable] = /^:|\?/.exec(source) ?? [];
  if (unreadable !== undefined)
    return `kubectl cannot read the ${unreadable} of this string within braces or brackets; put the string in quotes`;
  const end = range?.[1] ?? 0;
  const [, next] = /^[ \t]*:([,[\]{}])/.exec(text.slice(end)) ?? [];
  if (next === undefined) return undefined;
  return `kubectl reads the colon after ${source} as a part of the string; write a space between the colon and the ${next}`;
}

/** Sets the value of an unquoted scalar, or returns why the scalar is refused. */
function resolveScalar(scalar: Scalar, isKey: boolean): string | undefined {
  const { source = '' } = scalar;
  const value = plainValue(source);
  if (typeof value === 'string') return undefined;
  const quoted = JSON.stringify(source);
  if (isKey) {
    // kubectl converts a key back to a string, and rounds a float to 32 bits.
    const isUnchanged = typeof value !== 'number' && value !== null && String(value) === source;
    if (!isUnchanged) return `kubectl reads the key ${source} as ${value}, which is not a string; write ${quoted}`;
  }
  if (typeof value === 'number' && !Number.isFinite(value))
    return `a manifest cannot hold the number ${source}; write a finite number, or the string ${quoted}`;
  if (typeof value === 'bigint' && !Number.isSafeInteger(Number(value)))
    return `the integer ${source} is too large to be read exactly; write it as the string ${quoted}`;
  scalar.value = typeof value === 'bigint' ? Number(value) : value;
  return undefined;
}

function escapeProblem({ range }: Scalar, text: string): string | undefined {
  const escapes: string[] = text.slice(range?.[0], range?.[1]).match(/\\(ud[89a-f]..|\n[ \t]*\n|.)/gis) ?? [];
  // The yaml package reads this empty line as a space, and kubectl reads it as a line feed.
  if (escapes.some((each) => /^\\\n./s.test(each))) return 'an empty line follows a backslash; write \\n in its place';
  const unreadable = escapes.find((each) => each === '\\/' || each.length > 2);
  return unreadable && `kubectl cannot read the escape ${unreadable}; write the character itself`;
}

function blockProblem({ range }: Scalar, text: string): string | undefined {
  const startsWithTab = /^[|>][-+]?([ \t].*)?\n[ \n]*\t/.test(text.slice(range?.[0], range?.[1]));
  const advice = 'write the string within double quotes, with \\t for the tab';
  return startsWithTab ? `kubectl cannot read a block that starts with a tab; ${advice}` : undefined;
}

/**
 * Reports each merge key that kubectl would let override an earlier key of its mapping. In the YAML specification, the
 * mapping's own key wins instead.
 * @param document must be convertible with `toJS`
 */
export function mergeProblems(document: Document.Parsed): SyntaxProblem[] {
  const problems: SyntaxProblem[] = [];
  const check = ({ items }: YAMLMap) => {
    const earlier = new Set<string>();
    for (const { key, value } of items) {
      const name = String((key as Scalar).source);
      const isMerge = name === '<<' && (key as Scalar).type === 'PLAIN';
      const merged: unknown[] = isMerge ? [(value as Node).toJS(document)].flat() : [];
      const names = isMerge ? merged.filter(isObject).flatMap(Object.keys) : [name];
      const overridden = isMerge ? names.find((each) => earlier.has(each)) : undefined;
      if (overridden !== undefined) {
        const message = `kubectl lets << override the key ${overridden} before it; make << the first key of its mapping`;
        problems.push({ offset: offsetOf(key), message });
      }
      for (const each of names) earlier.add(each);
    }
  };
  visit(document, { Map: (_, map) => check(map) });
  return problems;
}

/** Patterns of text that kubectl refuses or misreads, wherever they are in a YAML file. */
const unreadableText: readonly [RegExp, (found: string) => string][] = [
  [
    // kubectl refuses control characters, and takes a carriage return, U+0085, U+2028 and U+2029 for line breaks.
    /(?![\t\n])[\p{Cc}\u2028\u2029\ufffe\uffff]|(?<!^)\ufeff/u,
    (found) => {
      const escaped = `\\u${found.charCodeAt(0).toString(16).padStart(4, '0')}`;
      return `kubectl cannot read this invisible character; remove it, or write ${escaped} within double quotes`;
    },
  ],
  [/(?<=^|\n)%/, () => 'kubectl cannot read a directive; remove it, or put this string in quotes'],
  [/(?<=^|\n)---(?!\n|[ \t]+[#\n])/, () => 'kubectl allows only a comment after ---; move the rest to the next line'],
];

/** Reports the problems that kubectl would have with the lines of a YAML file, or with its division into documents. */
export function textProblems(text: string, documents: readonly Document.Parsed[]): SyntaxProblem[] {
  const problems = unreadableText.flatMap(([pattern, describe]) => {
    const found = pattern.exec(text);
    return found === null ? [] : { offset: found.index, message: describe(found[0]) };
  });
  for (const { directives, range } of documents.slice(1)) {
    if (directives.docStart) continue;
    problems.push({ offset: range[0], message: 'kubectl ignores a document after ...; separate documents with ---' });
  }
  const strings: Scalar[] = [];
  for (const document of documents) visit(document, { Scalar: (_, scalar) => void strings.push(scalar) });
  for (const { index, 0: indentation } of text.matchAll(/(?<=^|\n)[- ]*\t/g)) {
    const offset = index + indentation.length - 1;
    const isInString = strings.some(({ range, type }) => type !== 'PLAIN' && range![0] < offset && offset < range![1]);
    // kubectl does read some of these tabs, such as those within braces, so the message does not name kubectl.
    if (!isInString)
      problems.push({ offset, message: 'a tab in the indentation is not supported; indent with spaces' });
  }
  return problems;
}
