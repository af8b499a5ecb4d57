# Adds up the last lines of `cargo test` and pytest. `skipped` is the number of listed skips, and `status` is 0 if the gate has passed.

{ gsub(/\033\[[0-9;]*m/, "") }

/^skipped: / { skipped_sections++ }

/^test result: / || /^[0-9]+ [a-z]+.* in [0-9.]+s/ {
    for (i = 2; i <= NF; i++) {
        if ($i ~ /^passed/) passed += $(i - 1)
        if ($i ~ /^(failed|error)/) failed += $(i - 1)
        if ($i ~ /^skipped/) skipped_by_pytest += $(i - 1)
    }
}

END {
    # Cargo counts a test that skips itself as passed.
    passed -= skipped - skipped_by_pytest - skipped_sections
    # A test program that crashes or hangs prints no count.
    if (status && !failed) failed = 1
    printf "%d passed, %d failed, %d skipped\n", passed, failed, skipped
}
