import assert from 'node:assert/strict';
import { parseCommand } from './command.ts';

function sentence(...args: string[]): string {
  const parsed = parseCommand(args);
  assert.equal(parsed.ok, false);
  return parsed.ok ? '' : parsed.sentence;
}

function command(...args: string[]): unknown {
  const parsed = parseCommand(args);
  assert.ok(parsed.ok, parsed.ok ? '' : parsed.sentence);
  return parsed.command;
}

describe('parseCommand', () => {
  it('reads every command with its options', () => {
    assert.deepEqual(command('start'), { kind: 'start', directory: '.hayate', json: false });
    assert.deepEqual(command('run', 'a.yaml', '--json', 'b.yaml', '--keep', '--directory=/x'), {
      kind: 'run',
      directory: '/x',
      json: true,
      keep: true,
      files: ['a.yaml', 'b.yaml'],
    });
    const submit = { kind: 'submit', files: ['a'], json: false };
    assert.deepEqual(command('submit', 'a'), submit);
    assert.deepEqual(command('submit', 'a', '--context', 'c', '-n', 'x'), { ...submit, context: 'c', namespace: 'x' });
    assert.deepEqual(command('up', '--port', '81'), { kind: 'up', directory: '.hayate', port: 81 });
    assert.deepEqual(command('plan', 'a'), {
      kind: 'plan',
      files: ['a'],
      json: false,
      workspaceMib: 0,
    });
    assert.deepEqual(command('plan', 'a', '--json', '--workspace-mib', '256'), {
      kind: 'plan',
      files: ['a'],
      json: true,
      workspaceMib: 256,
    });
    assert.deepEqual(command('validate', 'a'), { kind: 'validate', files: ['a'] });
    const exported = { kind: 'export', source: 'a', output: '.', best: false };
    assert.deepEqual(command('export', 'a'), exported);
    assert.deepEqual(command('export', 'a', '--format', 'tfjs', '--step=5'), { ...exported, format: 'tfjs', step: 5 });
    const recording = { source: 'a', json: false };
    assert.deepEqual(command('explain', 'a', '--bucket', '3', '--trace=t.json'), {
      kind: 'explain',
      ...recording,
      bucket: 3,
      trace: 't.json',
    });
    assert.deepEqual(command('replay', 'a', '--step=40', '--bandwidth', '1Gbit/s', '--latency=2ms'), {
      kind: 'replay',
      ...recording,
      step: 40,
      bandwidth: 1e9,
      latency: 0.002,
    });
    assert.deepEqual(command('--version'), { kind: 'version' });
  });

  it('shows help where somebody may look for it', () => {
    assert.deepEqual(command(), { kind: 'help', topic: undefined });
    assert.deepEqual(command('--help'), { kind: 'help', topic: undefined });
    assert.deepEqual(command('help', 'up'), { kind: 'help', topic: 'up' });
    assert.deepEqual(command('help', '--help'), { kind: 'help', topic: 'help' });
    assert.deepEqual(command('run', '-h'), { kind: 'help', topic: 'run' });
  });

  it('says what is wrong in one sentence with the nearest right word', () => {
    assert.equal(sentence('strat'), 'unknown command "strat"; did you mean start?');
    assert.equal(sentence('frobnicate'), 'unknown command "frobnicate"; see hayate --help');
    assert.equal(sentence('start', '--jsno'), 'hayate start has no option --jsno; did you mean --json?');
    assert.equal(sentence('start', 'now'), 'hayate start takes no argument "now"; see hayate help start');
    assert.equal(
      sentence('export', 'a', '--format', 'safetensor'),
      '--format safetensor is none of tfjs, safetensors; did you mean safetensors?',
    );
    assert.equal(sentence('up', '--port'), '--port needs a value; see hayate help up');
    assert.equal(
      sentence('up', '--port', '99999'),
      '--port 99999 is not a port number between 1 and 65535; see hayate help up',
    );
    assert.equal(
      sentence('plan', 'a', '--workspace-mib=much'),
      '--workspace-mib much is not a number of MiB; see hayate help plan',
    );
    assert.equal(sentence('run'), 'hayate run needs a file, for example: hayate run job.yaml; see hayate help run');
    assert.equal(
      sentence('explain', 'a', '--bucket=x'),
      '--bucket x is not the number of a bucket; they count from 0; see hayate help explain',
    );
    assert.equal(
      sentence('replay', 'a', '--bandwidth=fast'),
      '--bandwidth fast is not a rate such as 10Gbit/s; see hayate help replay',
    );
    assert.equal(sentence('run', 'a', '--json=yes'), '--json takes no value; see hayate help run');
  });
});
