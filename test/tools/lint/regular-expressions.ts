/**
 * Fails if a regular expression of the operator or of crds/ can take more than linear time. These expressions read text
 * that tenants write, and one slow match blocks the reconciles of all jobs. To exempt an expression, write
 * `// recheck-ignore: REASON` on the line before it.
 */
import { globSync, readFileSync } from 'node:fs';
import { type CallExpression, type NewExpression, parseSync, Visitor } from 'oxc-parser';
import { check, type Parameters } from 'recheck';

/** The analysis is limited by steps instead of time, so that a busy machine gets the same result as an idle one. */
const parameters: Parameters = {
  randomSeed: 0,
  timeout: null,
  attackTimeout: null,
  incubationTimeout: null,
  seedingTimeout: null,
};

interface Expression {
  place: string;
  /** Undefined if the expression is built at run time. */
  regex: { pattern: string; flags: string } | undefined;
}

function expressionsIn(file: string): Expression[] {
  const text = readFileSync(file, 'utf8');
  const expressions: Expression[] = [];
  const add = (offset: number, regex: Expression['regex']) => {
    const lines = text.slice(0, offset).split('\n');
    if (!lines.at(-2)?.includes('// recheck-ignore: ')) expressions.push({ place: `${file}:${lines.length}`, regex });
  };
  const addIfBuilt = ({ callee, start }: CallExpression | NewExpression) => {
    if (callee.type === 'Identifier' && callee.name === 'RegExp') add(start, undefined);
  };
  new Visitor({
    Literal: (node) => {
      if ('regex' in node) add(node.start, node.regex);
    },
    NewExpression: addIfBuilt,
    CallExpression: addIfBuilt,
  }).visit(parseSync(file, text).program);
  return expressions;
}

async function problemOf({ regex }: Expression): Promise<string | undefined> {
  if (regex === undefined) return 'write this regular expression as a literal, so that it can be analyzed';
  const result = await check(regex.pattern, regex.flags, parameters);
  const literal = `/${regex.pattern}/${regex.flags}`;
  switch (result.status) {
    case 'safe':
      return undefined;
    case 'vulnerable':
      return `${literal} takes ${result.complexity.summary} time on ${result.attack.pattern}; rewrite it`;
    case 'unknown':
      return `${literal} cannot be analyzed (${JSON.stringify(result.error)}); simplify it`;
  }
}

const files = globSync('{crds,operator}/**/*.ts', { exclude: ['**/node_modules', '**/testing', '**/*.test.ts'] });
const expressions = files.flatMap(expressionsIn);
if (expressions.length === 0) throw new Error('found no regular expressions; run this in the root of the repository');
for (const expression of expressions) {
  const problem = await problemOf(expression);
  if (problem === undefined) continue;
  console.error(`${expression.place}: ${problem}`);
  process.exitCode = 1;
}
