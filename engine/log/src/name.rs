//! The names of changes and actions in log entries.

quorate_core::open_enum! {
    /// The name of a change, an action or a verdict in an [entry](crate::Entry).
    ///
    /// `quorate-authz` spells the names. Those on which no audit depends are `Other`.
    pub enum LoggedName {
        // Changes of an account.
        Genesis = "genesis",
        AddDevice = "add_device",
        Renew = "renew",
        Revoke = "revoke",
        RecoverBegin = "recover_begin",
        RecoverFinish = "recover_finish",
        RecoverWithCode = "recover_with_code",
        Announce = "announce",
        SetCode = "set_code",
        Veto = "veto",
        SetInactivity = "set_inactivity",
        Close = "close",

        // Changes of a chat, besides its genesis.
        Add = "add",
        AddBot = "add_bot",
        Remove = "remove",
        Join = "join",
        Leave = "leave",
        SetRole = "set_role",
        AddMany = "add_many",
        SetPublic = "set_public",
        AllowSubscribers = "allow_subscribers",
        /// A custodian discarded its newest statement. The next two entries have those of its peers.
        ReplaceTip = "replace_tip",

        // Actions of officers.
        Thaw = "thaw",
        Shred = "shred",
        SettleFork = "settle_fork",
        SettleChat = "settle_chat",
        Hold = "hold",
        EndHold = "end_hold",
        CancelErasures = "cancel_erasures",
        RaiseAccountBudget = "raise_account_budget",
        AllowExport = "allow_export",
        WithdrawBudget = "withdraw_budget",

        // An officer's verdicts, and outcomes of a proposal.
        Approve = "approve",
        Reject = "reject",
        Withdraw = "withdraw",
        Carried = "carried",
        Decided = "decided",

        // Causes of an erasure.
        Clear = "clear",
        Chat = "chat",
        AccountsClosed = "accounts_closed",
        Expiry = "expiry",
    }
}
