import * as library from '@huggingface/jinja';
import {
  checkLength,
  countStep,
  type Dict,
  entriesOf,
  float,
  isTrue,
  itemsOf,
  Namespace,
  scanned,
  str,
  Tuple,
  typeOf,
  withStepLimit,
} from '../files/python-values.ts';
import {
  attributeOf,
  type Callable,
  filter,
  globals,
  itemOf,
  type Keywords,
  lookUp,
  operators,
  slice,
  tests,
  withSign,
} from './jinja-builtins.ts';

/*
 * @huggingface/jinja parses a template, and this file evaluates the syntax tree. The library's interpreter is not used,
 * because it prints, compares, adds and iterates values as JavaScript does, unlike Jinja2. It also has no step limit.
 */

type Identifier = { type: 'Identifier'; value: string };
type Keyword = { type: 'KeywordArgumentExpression'; key: Identifier; value: Expression };
type Argument = Expression | Keyword | { type: 'SpreadExpression' | 'KeywordSpreadExpression'; argument: Expression };
type Call = { type: 'CallExpression'; callee: Expression; args: Argument[] };
type Slice = { type: 'SliceExpression'; start?: Expression; stop?: Expression; step?: Expression };
type Member = { type: 'MemberExpression'; object: Expression; property: Expression | Slice; computed: boolean };
/** `depth` counts the parentheses around a token, which the syntax tree does not record. */
type Token = { type: string; value: string; depth: number };
type Binary = { type: 'BinaryExpression'; operator: Token; left: Expression; right: Expression };
type Expression =
  | Identifier
  | Call
  | { type: 'StringLiteral' | 'IntegerLiteral' | 'FloatLiteral'; value: string | number }
  | { type: 'ArrayLiteral' | 'TupleLiteral'; value: Expression[] }
  | { type: 'ObjectLiteral'; value: Map<Expression, Expression> }
  | Member
  | { type: 'UnaryExpression'; operator: { value: string }; argument: Expression }
  | Binary
  | { type: 'FilterExpression'; operand: Expression; filter: Identifier | Call }
  | { type: 'TestExpression'; operand: Expression; test: Identifier; negate: boolean }
  | { type: 'SelectExpression'; lhs: Expression; test: Expression }
  | { type: 'Ternary'; condition: Expression; trueExpr: Expression; falseExpr: Expression };
type For = { type: 'For'; loopvar: Expression; iterable: Expression; body: Statement[]; defaultBlock: Statement[] };
type Statement =
  | Expression
  | For
  | { type: 'If'; test: Expression; body: Statement[]; alternate: Statement[] }
  | { type: 'Set'; assignee: Expression; value: Expression | null; body: Statement[] }
  | { type: 'Macro'; name: Identifier; args: (Identifier | Keyword)[]; body: Statement[] }
  | { type: 'CallStatement'; call: Call; callerArgs: (Identifier | Keyword)[] | null; body: Statement[] }
  | { type: 'FilterStatement'; filter: Identifier | Call; body: Statement[] }
  | { type: 'Break' | 'Continue' | 'Comment' };

/** Declare the types here, because the library's .d.ts files do not resolve under `nodenext`. */
const { tokenize, parse } = library as unknown as {
  tokenize: (source: string, options: { trim_blocks: boolean; lstrip_blocks: boolean }) => Omit<Token, 'depth'>[];
  parse: (tokens: Token[]) => { body: Statement[] };
};

function tokensOf(source: string): Token[] {
  const tokens: Token[] = [];
  let depth = 0;
  for (const { type, value } of tokenize(source, { trim_blocks: true, lstrip_blocks: true })) {
    if (type === 'OpenParen') depth++;
    if (type === 'CloseParen') depth--;
    const previous = tokens.at(-1);
    // Merge `not in` into one token here. The parser would merge it too, but would lose `depth`.
    const isNotIn = type === 'Identifier' && value === 'in' && previous?.type === type && previous.value === 'not';
    if (isNotIn) tokens[tokens.length - 1] = { type: 'ComparisonBinaryOperator', value: 'not in', depth };
    else tokens.push({ type, value, depth });
  }
  return tokens;
}

class Scope {
  readonly variables = new Map<string, unknown>();
  readonly #parent: Scope | undefined;

  constructor(parent?: Scope) {
    this.#parent = parent;
  }

  get(name: string): unknown {
    const value = this.variables.get(name);
    return value !== undefined || this.variables.has(name) ? value : this.#parent?.get(name);
  }
}

const constants = { true: true, false: false, none: null, True: true, False: false, None: null };
const globalScope = new Scope();
for (const [name, value] of [...globals, ...Object.entries(constants)]) globalScope.variables.set(name, value);

export type Render = (variables: Readonly<Record<string, unknown>>) => string;

/** Parses a template with the settings and globals of transformers. Both parsing and rendering throw on errors. */
export function compileJinja(source: string): Render {
  const { body } = parse(tokensOf(source.replaceAll(/\r\n?/g, '\n')));
  return (variables) => {
    const scope = new Scope(globalScope);
    for (const [name, value] of Object.entries(variables))
      if (!Object.hasOwn(constants, name)) scope.variables.set(name, value);
    return withStepLimit(() => render(body, scope));
  };
}

interface Output {
  text: string;
}

function render(body: readonly Statement[], scope: Scope): string {
  const output = { text: '' };
  execute(body, scope, output);
  return output.text;
}

/** Runs the statements. If a `break` or `continue` ends them early, returns its type. */
function execute(body: readonly Statement[], scope: Scope, output: Output): 'Break' | 'Continue' | undefined {
  for (const node of body) {
    countStep();
    // oxlint-disable-next-line typescript/switch-exhaustiveness-check -- The default handles all expressions.
    switch (node.type) {
      case 'Comment':
        break;
      case 'Break':
      case 'Continue':
        return node.type;
      case 'If': {
        const jump = execute(isTrue(evaluate(node.test, scope)) ? node.body : node.alternate, scope, output);
        if (jump !== undefined) return jump;
        break;
      }
      case 'For':
        executeLoop(node, scope, output);
        break;
      case 'Set':
        assign(node.assignee, node.value ? evaluate(node.value, scope) : render(node.body, new Scope(scope)), scope);
        break;
      case 'Macro':
        scope.variables.set(node.name.value, macroOf(node.args, node.body, scope));
        break;
      case 'CallStatement':
        output.text += str(call(node.call, scope, macroOf(node.callerArgs ?? [], node.body, scope)));
        break;
      case 'FilterStatement':
        output.text += str(applyFilter(node.filter, render(node.body, new Scope(scope)), scope));
        break;
      default:
        output.text += str(evaluate(node, scope));
    }
    checkLength(output.text.length, 'str');
  }
  return undefined;
}

function executeLoop({ loopvar, iterable, body, defaultBlock }: For, outer: Scope, output: Output): void {
  const scopeWith = (item: unknown) => {
    const scope = new Scope(outer);
    assign(loopvar, item, scope);
    return scope;
  };
  const items =
    iterable.type === 'SelectExpression'
      ? itemsOf(evaluate(iterable.lhs, outer)).filter((item) => isTrue(evaluate(iterable.test, scopeWith(item))))
      : itemsOf(evaluate(iterable, outer));
  const { length } = items;
  if (length === 0) execute(defaultBlock, new Scope(outer), output);
  const loop = new Namespace().set('length', length);
  for (const [at, item] of items.entries()) {
    countStep();
    loop.set('index0', at).set('index', at + 1);
    loop.set('revindex0', length - at - 1).set('revindex', length - at);
    loop.set('first', at === 0).set('last', at === length - 1);
    loop.set('previtem', at > 0 ? items[at - 1] : undefined).set('nextitem', items[at + 1]);
    const scope = scopeWith(item);
    scope.variables.set('loop', loop);
    if (execute(body, scope, output) === 'Break') return;
  }
}

function assign(target: Expression, value: unknown, scope: Scope): void {
  if (target.type === 'Identifier') scope.variables.set(target.value, value);
  else if (target.type === 'TupleLiteral') {
    const items = itemsOf(value);
    if (items.length !== target.value.length)
      throw new TypeError(`cannot unpack ${items.length} values into ${target.value.length} variables`);
    for (const [at, each] of target.value.entries()) assign(each, items[at], scope);
  } else {
    const namespace = target.type === 'MemberExpression' && !target.computed && evaluate(target.object, scope);
    if (!(namespace instanceof Namespace))
      throw new TypeError('only variables and attributes of a namespace can be set');
    namespace.set(((target as Member).property as Identifier).value, value);
  }
}

function macroOf(parameters: readonly (Identifier | Keyword)[], body: readonly Statement[], outer: Scope): Callable {
  return (positional, keywords) => {
    const scope = new Scope(outer);
    const kwargs = new Map(keywords);
    scope.variables.set('caller', keywords.get('caller'));
    scope.variables.set('varargs', Tuple.from(positional.slice(parameters.length))).set('kwargs', kwargs);
    kwargs.delete('caller');
    for (const [at, parameter] of parameters.entries()) {
      const name = parameter.type === 'Identifier' ? parameter.value : parameter.key.value;
      let value = at < positional.length ? positional[at] : keywords.get(name);
      const isGiven = at < positional.length || keywords.has(name);
      if (at >= positional.length) kwargs.delete(name);
      if (!isGiven && parameter.type !== 'Identifier') value = evaluate(parameter.value, scope);
      scope.variables.set(name, value);
    }
    return render(body, scope);
  };
}

function evaluate(node: Expression, scope: Scope): unknown {
  countStep();
  switch (node.type) {
    case 'Identifier':
      return scope.get(node.value);
    case 'StringLiteral':
    case 'IntegerLiteral':
      return node.value;
    case 'MemberExpression': {
      const { property } = node;
      const object = evaluate(node.object, scope);
      if (!node.computed) return attributeOf(object, (property as Identifier).value);
      if (property.type !== 'SliceExpression') return itemOf(object, evaluate(property, scope));
      const bound = (expression: Expression | undefined) => expression && evaluate(expression, scope);
      return slice(object, bound(property.start), bound(property.stop), bound(property.step));
    }
    case 'BinaryExpression':
      return evaluateBinary(regrouped(node), scope);
    case 'UnaryExpression': {
      const value = evaluate(node.argument, scope);
      return node.operator.value === 'not' ? !isTrue(value) : withSign(node.operator.value, value);
    }
    case 'TestExpression':
      return lookUp(tests, 'test', node.test.value)(evaluate(node.operand, scope)) !== node.negate;
    case 'FilterExpression':
      return applyFilter(node.filter, evaluate(node.operand, scope), scope);
    case 'CallExpression':
      return call(node, scope);
    case 'Ternary':
      return evaluate(isTrue(evaluate(node.condition, scope)) ? node.trueExpr : node.falseExpr, scope);
    case 'SelectExpression':
      return isTrue(evaluate(node.test, scope)) ? evaluate(node.lhs, scope) : undefined;
    case 'FloatLiteral':
      return float(Number(node.value));
    case 'ArrayLiteral':
      return node.value.map((each) => evaluate(each, scope));
    case 'TupleLiteral':
      return Tuple.from(node.value, (each) => evaluate(each, scope));
    case 'ObjectLiteral':
      return new Map(Array.from(node.value, ([key, value]) => [scanned(evaluate(key, scope)), evaluate(value, scope)]));
  }
}

const comparisons = ['==', '!=', '<', '<=', '>', '>=', 'in', 'not in'];

function evaluateBinary(node: Binary, scope: Scope): unknown {
  const operator = node.operator.value;
  if (comparisons.includes(operator)) return evaluateComparison(node, scope).holds;
  const left = evaluate(node.left, scope);
  if (operator === 'and') return isTrue(left) ? evaluate(node.right, scope) : left;
  if (operator === 'or') return isTrue(left) ? left : evaluate(node.right, scope);
  return bounded(lookUp(operators, 'operator', operator)(left, evaluate(node.right, scope)));
}

/**
 * Returns the left operand if that operand is itself a binary operation, uses one of the operators in `names`, and is
 * not in parentheses.
 */
function precedingOperation({ left, operator }: Binary, names: readonly string[]): Binary | undefined {
  if (left.type !== 'BinaryExpression' || left.operator.depth !== operator.depth) return undefined;
  return names.includes(left.operator.value) ? left : undefined;
}

/** Evaluates `a < b < c` as `a < b and b < c`, like Jinja2. The library parses it as `(a < b) < c`. */
function evaluateComparison(node: Binary, scope: Scope): { holds: unknown; last: unknown } {
  const preceding = precedingOperation(node, comparisons);
  const before = preceding ? evaluateComparison(preceding, scope) : { holds: true, last: evaluate(node.left, scope) };
  if (!before.holds) return before;
  const last = evaluate(node.right, scope);
  return { holds: operators.get(node.operator.value)!(before.last, last), last };
}

/** Regroups `a + b ~ c` as `a + (b ~ c)`, like Jinja2. The library parses it as `(a + b) ~ c`. */
function regrouped(node: Binary): Binary {
  const preceding = node.operator.value === '~' && precedingOperation(node, ['+', '-', '~']);
  if (!preceding) return node;
  countStep();
  const left = regrouped(preceding);
  return left.operator.value === '~' ? node : { ...left, right: { ...node, left: left.right } };
}

/** Returns `value`, and throws if it is a string or a list that is too long. */
function bounded(value: unknown): unknown {
  if (typeof value === 'string') checkLength(value.length, 'str');
  else if (Array.isArray(value)) checkLength(value.length, 'list');
  return value;
}

/** @param caller the body of a `call` block */
function call({ callee, args }: Call, scope: Scope, caller?: Callable): unknown {
  const target = evaluate(callee, scope);
  if (typeof target !== 'function') {
    const named = callee.type === 'MemberExpression' ? callee.property : callee;
    throw new TypeError(
      `it calls ${named.type === 'Identifier' ? named.value : typeOf(target)}, which is not a supported function`,
    );
  }
  const [positional, keywords] = argumentsOf(args, scope);
  const result = (target as Callable)(positional, caller ? new Map(keywords).set('caller', caller) : keywords);
  return bounded(scanned(result));
}

function applyFilter(node: Identifier | Call, value: unknown, scope: Scope): unknown {
  const name = node.type === 'Identifier' ? node.value : (node.callee as Identifier).value;
  const [positional, keywords] = argumentsOf(node.type === 'Identifier' ? [] : node.args, scope);
  return bounded(filter(name, value, positional, keywords));
}

function argumentsOf(nodes: readonly Argument[], scope: Scope): [readonly unknown[], Keywords] {
  let positional: unknown[] = [];
  const keywords = new Map<string, unknown>();
  for (const node of nodes) {
    // oxlint-disable-next-line typescript/switch-exhaustiveness-check -- The default handles positional arguments.
    switch (node.type) {
      case 'KeywordArgumentExpression':
        keywords.set(node.key.value, evaluate(node.value, scope));
        break;
      case 'KeywordSpreadExpression':
        for (const [key, value] of entriesOf(evaluate(node.argument, scope) as Dict)) keywords.set(str(key), value);
        break;
      case 'SpreadExpression':
        positional = positional.concat(itemsOf(evaluate(node.argument, scope)));
        break;
      default:
        positional.push(evaluate(node, scope));
    }
  }
  return [positional, keywords];
}
