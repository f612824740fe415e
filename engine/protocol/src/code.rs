//! The stable codes of refusals and errors, on which programs branch.
//!
//! Both enums keep a code that they do not know, so a client copes with a later server.

use quorate_core::refusal::GrantRefusal;

quorate_core::open_enum! {
    /// Why a home or a custodian does not accept a signed statement.
    ///
    /// The refusals of `quorate-authz` spell their own codes. Those that no code depends on are `Other`.
    pub enum StatementCode {
        /// The custodian lacks earlier statements.
        Behind = "behind",
        /// Another statement has this number.
        Fork = "fork",
        /// Answers every statement of a forked chat, also one that the custodian has.
        Forked = "forked",
        /// Answers the check of a statement that was accepted before.
        AlreadyApplied = "already_applied",
        /// The client found that a custodian acknowledged another statement.
        OtherTip = "other_head",

        /// The deployment does not use the statement's feature level yet.
        Level = "level",

        // The chat's present state does not allow it.
        RemovalPending = "removal_pending",
        NotPending = "not_pending",
        TooManyPending = "too_many_pending",
        AlreadyPending = "already_pending",
        LastMember = "last_member",
        AlreadyMember = "already_member",

        // The signer may not do it.
        Device = "device",
        Unsigned = "unsigned",
        UnneededSignature = "unneeded_signature",
        OtherSigner = "other_signer",
        NotAMember = "not_a_member",
        Role = "role",
        Invite = "invite",
        NotPublic = "not_public",
        FixedMembers = "fixed_members",
        EpochNotHeld = "epoch_not_held",
        NotMember = "not_member",
        RoleMissing = "role_missing",
        EpochBeforeMembership = "epoch_before_membership",
        Signature = "signature",
        Budget = "budget",
        Unannounced = "unannounced",
        CodeOnly = "code_only",

        // The statement, or the way in which it came, is wrong.
        BadDate = "bad_date",
        Epochs = "epochs",
        Pending = "pending",
        Sender = "sender",
        Form = "form",
        TooLarge = "too_large",
        NoTimer = "no_timer",
        ChatDeleted = "chat_deleted",
        MoveStopped = "move_stopped",
        Malformed = "malformed",
        Envelope = "envelope",
        WrongKind = "wrong_kind",
        OtherAccount = "other_account",
        UnknownAuthority = "unknown_authority",
        HomeNotApproved = "home_not_approved",
        OtherHome = "other_home",
        ThroughHome = "through_home",
        AuthorityNotApproved = "authority_not_approved",
        CustodianNotApproved = "custodian_not_approved",
        Unreadable = "unreadable",
        Invalid = "invalid",
        Refused = "refused",
    }
}

quorate_core::open_enum! {
    /// The code of a [problem](crate::api::Problem), of a stream's end, or of a failed command.
    pub enum ErrorCode {
        Unspecified = "",
        /// The client does not understand an account or a chat.
        UpdateNeeded = "update_needed",

        // The table of problems in `quorate-http` gives these their status and advice.
        Invalid = "invalid",
        PathInvalid = "path_invalid",
        QueryInvalid = "query_invalid",
        JsonInvalid = "json_invalid",
        BodyInvalid = "body_invalid",
        BodyCutShort = "body_cut_short",
        RequestIdInvalid = "request_id_invalid",
        RouteUnknown = "route_unknown",
        MethodNotAllowed = "method_not_allowed",
        BodyTimeout = "body_timeout",
        BodyTooLarge = "body_too_large",
        NotJson = "not_json",
        Internal = "internal",
        Overloaded = "overloaded",
        Unavailable = "unavailable",
        HomeReplaced = "home_replaced",
        HomeIsDrill = "home_is_drill",
        NotLeader = "not_leader",
        Timeout = "timeout",
        GrantMissing = "grant_missing",
        GrantMalformed = "grant_malformed",
        GrantSecret = "grant_secret",
        SessionUnknown = "session_unknown",
        SessionMalformed = "session_malformed",
        SessionElsewhere = "session_elsewhere",
        EventIdInvalid = "event_id_invalid",
        IfMatchInvalid = "if_match_invalid",
        NotFound = "not_found",
        UploadIncomplete = "upload_incomplete",
        UploadComplete = "upload_complete",
        UploadDeleted = "upload_deleted",
        RevisionMismatch = "revision_mismatch",
        ContentTooLarge = "content_too_large",
        RangeUnsatisfiable = "range_unsatisfiable",
        IdempotencyMismatch = "idempotency_mismatch",
        MarkBeyondLast = "mark_beyond_last",
        IfMatchMissing = "if_match_missing",
        UploadsInProgress = "uploads_in_progress",
        Corrupt = "corrupt",
        DiskFull = "disk_full",
        TakenDown = "taken_down",
        AccountBudget = "account_budget",
        CustodianBudget = "custodian_budget",
        QuorumRefused = "quorum_refused",
        QuorumUnreachable = "quorum_unreachable",
        NotOperator = "not_operator",
        RoleMissing = "role_missing",
        CertificateRevoked = "certificate_revoked",
        CertificateExpired = "certificate_expired",
        NotHere = "not_here",
        Refused = "refused",
        NoQuorum = "no_quorum",
        NotAuthority = "not_authority",
        AuditorRequired = "auditor_required",
        LogSignature = "log_signature",
        LogUnknown = "log_unknown",
        TileUnknown = "tile_unknown",
        AuditRefused = "audit_refused",
        EntriesPruned = "entries_pruned",
        EntriesLost = "entries_lost",
        NotConsistent = "not_consistent",
        NotLive = "not_live",
        NoStateHash = "no_state_hash",

        // Refused requests and grants, and ends of event streams.
        GrantSignature = "grant_signature",
        GrantNotYet = "grant_not_yet",
        GrantExpired = "grant_expired",
        GrantOtherDeployment = "grant_other_deployment",
        GrantOtherHome = "grant_other_home",
        GrantAction = "grant_action",
        GrantChat = "grant_chat",
        GrantDate = "grant_date",
        EpochBeforeMembership = "epoch_before_membership",
        IdempotencyKeyInvalid = "idempotency_key_invalid",
        NotMember = "not_member",
        Subscriber = "subscriber",
        ChatUnknown = "chat_unknown",
        Blocked = "blocked",
        Closing = "closing",
        Unread = "unread",

        // Failures that a client finds itself.
        File = "file",
        Stdout = "stdout",
        LevelNotReached = "level_not_reached",
        Chain = "chain",
        Bundle = "bundle",
        Release = "release",
        Result = "result",
        BackupDamaged = "backup_damaged",
        BackupFormat = "backup_format",
        BackupIncomplete = "backup_incomplete",
        BackupTargetFull = "backup_target_full",
    }
    /// A home refused a statement.
    Statement(StatementCode) after "statement_"
}

/// Gives a refusal the same code in a reply and at the end of a stream.
impl From<GrantRefusal> for ErrorCode {
    fn from(why: GrantRefusal) -> Self {
        use GrantRefusal::*;
        match why {
            TooLong | NotCompact | NotBase64url | Header | Critical | Algorithm | Type
            | Payload | Actions | Chats | Old | Lifetime | SignatureForm => Self::GrantMalformed,
            Signature => Self::GrantSignature,
            Secret => Self::GrantSecret,
            NotYetValid => Self::GrantNotYet,
            Expired => Self::GrantExpired,
            OtherDeployment => Self::GrantOtherDeployment,
            OtherHome => Self::GrantOtherHome,
            ActionNotGranted => Self::GrantAction,
            ChatNotGranted => Self::GrantChat,
            DateNotGranted => Self::GrantDate,
            DeviceUnknown
            | DeviceExpired
            | DeviceRevoked
            | ChatUnknown
            | ChatForked
            | NotMember
            | EpochBeforeMembership
            | ServiceCredential => why.code().into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::codec;

    #[test]
    fn known_and_unknown_codes_keep_their_text() {
        assert_eq!(ErrorCode::from("statement_fork"), ErrorCode::Statement(StatementCode::Fork));
        assert!(matches!(ErrorCode::from("of_next_year"), ErrorCode::Other(_)));
        for text in ["not_found", "statement_fork", "of_next_year", "statement_of_next_year", ""] {
            let code: ErrorCode = serde_json::from_value(text.into()).unwrap();
            assert_eq!(serde_json::to_value(&code).unwrap(), text);
            assert_eq!(codec::encode(1, &code), codec::encode(1, &text));
        }
    }
}
