//! Known mistakes, each with the edits to one source file that introduce it. The checker must find every one.

/// A mistake, and the edits that introduce it.
pub struct Mistake {
    /// The name of the mistake and of its variant.
    pub name: &'static str,
    pub file: &'static str,
    /// Pairs of the correct source text, without comments, and its faulty replacement. The correct text occurs
    /// exactly once in the file.
    pub changes: &'static [(&'static str, &'static str)],
}

const QUEUE: &str = "capi/src/queue.rs";

pub const MISTAKES: [Mistake; 19] = [
    Mistake {
        name: "signal_before_push",
        file: QUEUE,
        changes: &[(
            "        state.records.extend(records);\n        if was_empty && !state.records.is_empty() {\n            self.signal(state);\n        }\n",
            "        if was_empty {\n            self.signal(state);\n            state = self.lock();\n        }\n        state.records.extend(records);\n",
        )],
    },
    Mistake {
        name: "signal_with_every_push",
        file: QUEUE,
        changes: &[("if was_empty && !state.records.is_empty() {", "if !state.records.is_empty() {")],
    },
    Mistake {
        name: "descriptor_set_after_the_lock",
        file: QUEUE,
        changes: &[(
            "            descriptor.set();\n            state.signalled = true;\n        }\n        let waiting = state.waiting > 0;\n        drop(state);\n",
            "            state.signalled = true;\n        }\n        let waiting = state.waiting > 0;\n        drop(state);\n        if let Wake::Descriptor(descriptor) = &self.wake {\n            descriptor.set();\n        }\n",
        )],
    },
    Mistake {
        name: "descriptor_reset_after_the_lock",
        file: QUEUE,
        changes: &[
            ("                descriptor.reset();\n", ""),
            (
                "            drop(state);\n        } else {\n            self.signal(state);\n        }\n        drop(before);\n",
                "            drop(state);\n            if let Wake::Descriptor(descriptor) = &self.wake {\n                descriptor.reset();\n            }\n        } else {\n            self.signal(state);\n        }\n        drop(before);\n",
            ),
        ],
    },
    Mistake {
        name: "drain_leaves_without_a_signal",
        file: QUEUE,
        changes: &[(
            "        if state.records.is_empty() {\n            drop(state);",
            "        if true {\n            drop(state);",
        )],
    },
    Mistake {
        name: "one_waiter_told",
        file: QUEUE,
        changes: &[(
            "            self.filled.notify_all();\n        }\n        if let",
            "            self.filled.notify_one();\n        }\n        if let",
        )],
    },
    Mistake {
        name: "waiter_not_counted",
        file: QUEUE,
        changes: &[("            state.waiting = state.waiting.saturating_add(1);\n", "")],
    },
    Mistake {
        name: "free_tells_no_waiter",
        file: QUEUE,
        changes: &[("        self.filled.notify_all();\n        drop(dropped);", "        drop(dropped);")],
    },
    Mistake {
        name: "wait_lets_go_between_look_and_sleep",
        file: QUEUE,
        changes: &[(
            "            state = match left {",
            "            drop(state);\n            state = self.lock();\n            state = match left {",
        )],
    },
    Mistake {
        name: "closed_while_the_machine_lives",
        file: "capi/src/sink.rs",
        changes: &[("ShutdownState::Open(None, !machine)", "ShutdownState::Open(None, true)")],
    },
    Mistake {
        name: "over_before_closed_is_there",
        file: "capi/src/sink.rs",
        changes: &[("*state = ShutdownState::Reporting;", "*state = ShutdownState::Done;")],
    },
    Mistake {
        name: "answered_and_still_open",
        file: "capi/src/open_requests.rs",
        changes: &[("        state.open.remove(&id);\n", "")],
    },
    Mistake {
        name: "answered_in_two_steps",
        file: "capi/src/open_requests.rs",
        changes: &[(
            "        state.open.remove(&id);\n",
            "        drop(state);\n        state = self.lock();\n        state.open.remove(&id);\n",
        )],
    },
    Mistake {
        name: "end_before_the_machine_is_dropped",
        file: "engine/src/machine_thread.rs",
        changes: &[
            ("                run(machine, &messages, &queued, &stop_seen);\n", ""),
            (
                "                let _ = catch_unwind(AssertUnwindSafe(on_end));\n",
                "                let _ = catch_unwind(AssertUnwindSafe(on_end));\n                run(machine, &messages, &queued, &stop_seen);\n",
            ),
        ],
    },
    Mistake {
        name: "wait_holds_the_lock_of_the_thread",
        file: "engine/src/machine_thread.rs",
        changes: &[
            (
                "        if self.own == std::thread::current().id() {\n",
                "        let mut thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner);\n        if self.own == std::thread::current().id() {\n",
            ),
            (
                "        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();\n        if let Some(thread) = thread {",
                "        if let Some(thread) = thread.take() {",
            ),
        ],
    },
    Mistake {
        name: "closed_told_twice",
        file: "capi/src/sink.rs",
        changes: &[("        *state = ShutdownState::Reporting;\n", "")],
    },
    Mistake {
        name: "machine_answers_twice",
        file: "engine/src/machine_thread.rs",
        changes: &[(
            "            let _ = node.answer(MachineAnswer::Applied { id: batch.id, outcomes: results.into_answer(&batch) });\n",
            "            let outcomes = results.into_answer(&batch);\n            let _ = node.answer(MachineAnswer::Applied { id: batch.id, outcomes: outcomes.clone() });\n            let _ = node.answer(MachineAnswer::Applied { id: batch.id, outcomes });\n",
        )],
    },
    Mistake {
        name: "last_look_with_the_inbox_open",
        file: "engine/src/node/inbox.rs",
        changes: &[
            ("    state.close();\n    inputs.close();\n", ""),
            ("while let Some(input) = inputs.recv().await {", "while let Ok(input) = inputs.try_recv() {"),
        ],
    },
    Mistake {
        name: "last_look_without_waiting",
        file: "engine/src/node/inbox.rs",
        changes: &[("while let Some(input) = inputs.recv().await {", "while let Ok(input) = inputs.try_recv() {")],
    },
];
