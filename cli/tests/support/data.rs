//! Test input that is written by hand.

/// An export with every root key and all nonstandard JSON that exporters produce.
pub const ODD: &str = r#"{
 "about": "odd \x07 one",
 "personal_information": {"user_id": 1, "bio": "b", "user_id": 2},
 "contacts": {"about": "", "list": [{"user_id": 99999999999999999999999, "date_unixtime": "1"}]},
 "left_chats": {"list": [{"messages": [{"id": -1, "type": "unsupported"}], "type": "public_channel", "id": 5, "name": null}, {"id": 6, "type": null}], "about": "left"},
 "newer_root_key": [1.5, 1e400, -0, 0.1, 12345678901234567890, {"quorate:number": "7"}],
 "chats": {"about": "", "list": [
  {"type": "saved_messages", "id": 1, "messages": []},
  {"name": "n", "type": "personal_chat", "id": 2, "messages": [
   {"id": 1, "type": "message", "from_id": 4242, "date": "2015-01-01T00:00:00", "text": ["a\x01b", {"type": "bold", "text": "c"}]},
   {"id": 2, "type": "message", "text": "first", "text": "second", "text_entities": []},
   {"id": 3, "type": "message", "text": "", "text_entities": [{"type": "custom_emoji", "text": "x", "document_id": 123456789012345678901234}]},
   {"id": 4, "type": "service", "action": "action_of_next_year", "actor": null, "depth": {"of": ["it", {"quorate:duplicates": {"a": 1}}]}},
   {"id": 5, "type": "message", "location_information": {"latitude": 50.4500, "longitude": -30.523333333333333333}, "text": ""},
   "not an object", 7, null
  ], "after": true}
 ]}
}"#;
