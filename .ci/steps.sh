# Runs CI steps and tallies steps and mocha tests as passed, failed or skipped.
SKIPPED=77 # Automake's exit code for a skipped test
passed=0 failed=0 skipped=0 summary='' failures=''
log=$(mktemp)
trap 'rm -f "$log"; for job in $(jobs -pr); do kill -- "-$job"; done' EXIT

mocha_count() { awk -v word="$1" '$1 ~ /^[0-9]+$/ && $2 == word { n += $1 } END { print n + 0 }' "$log"; }

# Prints the start of mocha's report of the failed tests, or else the last lines of the step.
failure_report() { sed -nE '/^ +[0-9]+ failing$/,$p' "$log" | head -n 60 | grep . || tail -n 20 "$log"; }

# step NAME COMMAND
step() {
  local started=$SECONDS result
  echo "== $1: $2"
  bash -c "$2" 2>&1 | tee "$log"
  case ${PIPESTATUS[0]} in
    0) result=ok passed=$((passed + 1)) ;;
    "$SKIPPED") result=SKIPPED skipped=$((skipped + 1)) ;;
    *) result=FAILED failed=$((failed + 1)) failures+=$'\n'"== $1 failed:"$'\n'"$(failure_report)"$'\n' ;;
  esac
  local pending=$(mocha_count pending)
  [ "$pending" = 0 ] || result+=" (tests skipped: $pending)"
  passed=$((passed + $(mocha_count passing)))
  failed=$((failed + $(mocha_count failing))) skipped=$((skipped + pending))
  summary+=$(printf '%-26s %5d s  %s' "$1" $((SECONDS - started)) "$result")$'\n'
}

# when_idle COMMAND...: runs a command in the background, in the CPU time that the steps leave idle.
# With autogroups, Linux shares the CPUs equally between sessions whatever the priority of their processes, and each
# local worker is a session. So the command gets its own session, with the lowest weight.
when_idle() {
  setsid bash -c 'echo 19 >/proc/self/autogroup; exec chrt --idle 0 "$@"' - "$@" >/dev/null 2>&1 &
}

# The log is long, and CI services show only its end, so the failures are repeated there.
summarize() {
  printf '%s\n%s\n%d passed, %d failed, %d skipped\n' "$failures" "$summary" "$passed" "$failed" "$skipped"
  [ "$failed" = 0 ]
}
