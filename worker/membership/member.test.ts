import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { credentials } from '../../test/security/credentials.ts';
import type { MemberMessage } from './channel.ts';
import { grpcLink, type OpenLink } from './dial.ts';
import { MemberMessage as Encoded } from './generated/control.ts';
import { Member } from './member.ts';
import { protocolVersion } from './quorum.ts';

const options = {
  hello: { jobUid: 'job', attempt: 1, protocolVersion, rank: 1, worldSize: 2 },
  rank0: 'rank 0',
  startupMs: 5000,
  olderAttemptMs: 300,
  retryMs: 20,
  warnAfterMs: 5000,
  onSlow: () => {},
  heartbeatMs: 50,
  heartbeatTimeoutMs: 2000,
  clock: () => performance.now(),
  onLoss: () => {},
  prepareStop: () => 0,
  onStop: () => {},
  onValidationDecision: () => {},
  onEnd: () => {},
};

function withFakeRank0() {
  const sent: MemberMessage[] = [];
  const open: OpenLink = (owner) => ({
    send: (message) => {
      sent.push(message);
      if (message.$case === 'hello') setImmediate(() => owner.onMessage({ $case: 'welcome', value: {} }));
    },
    fetchState: () => assert.fail('unexpected fetchState'),
    ask: async () => Uint8Array.of(1),
    close: () => {},
  });
  return { sent, member: new Member({ ...options, reach: () => Promise.resolve(open) }) };
}

describe('Member', () => {
  it('backs off while dialing rank 0, and warns once before timing out', async () => {
    const address = '127.0.0.1:1';
    const lastErrors: string[] = [];
    let tries = 0;
    const member = new Member({
      ...options,
      reach: () => {
        tries += 1;
        return Promise.resolve((owner) => grpcLink(address, credentials, owner));
      },
      retryMs: 5,
      rank0: address,
      startupMs: 400,
      warnAfterMs: 100,
      onSlow: (lastError) => lastErrors.push(lastError),
    });
    await assert.rejects(
      member.join(),
      /^MembershipError: rank 0 at 127.* did not respond within 0.4 s \(limits.startupSeconds\): ./,
    );
    assert.equal(lastErrors.length, 1);
    // Without backoff there would be 80 tries.
    assert.ok(tries < 20, `${tries} tries`);
  });

  it('holds questions and warnings until it has joined, and forever if it never does', async () => {
    const { member, sent } = withFakeRank0();
    const fetching = member.ask({ $case: 'executable', value: 'key' });
    member.warn({ reason: 'Early', message: '' });
    await member.join();
    assert.deepEqual([await fetching, sent.map(({ $case }) => $case)], [Uint8Array.of(1), ['hello', 'warning']]);
    const cause = { class: 'program', blamedRank: 1, message: '' };
    await member.abort(cause, 0);

    const late = withFakeRank0().member;
    const unanswered = late.ask({ $case: 'executable', value: 'key' });
    await late.abort(cause, 0);
    assert.equal(await Promise.race([unanswered, sleep(0, 'pending')]), 'pending');
  });

  it('truncates a huge failure message to fit the connection', async () => {
    const { member, sent } = withFakeRank0();
    await member.join();
    await member.abort({ class: 'program', blamedRank: 1, message: 'boom'.repeat(1e6) }, 0);
    const body = sent.find((each) => each?.$case === 'abort');
    assert.ok(body?.$case === 'abort' && body.value.message.startsWith('boom'));
    assert.ok(Encoded.encode({ body }).finish().length < 1 << 14);
  });
});
