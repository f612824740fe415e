use super::*;
use crate::types::{ChatId, CustodianId, codec};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Sample {
    #[serde(with = "AtMost::<2, AtMost<3>>")]
    texts: Option<Vec<String>>,
    #[serde(with = "ByteString::<300>")]
    bytes: Vec<u8>,
    #[serde(with = "AtMost::<1>")]
    set: BTreeSet<ChatId>,
    #[serde(with = "AtMost::<1, Both<(), AtMost<1>>>")]
    map: BTreeMap<CustodianId, (u64, String)>,
    #[serde(with = "Both::<(), AtMost<9>>")]
    result: Result<u32, String>,
}

fn largest() -> Sample {
    Sample {
        texts: Some(vec!["abc".into(); 2]),
        bytes: vec![255; 300],
        set: [ChatId([1; 32])].into(),
        map: [("c".repeat(32).parse().unwrap(), (u64::MAX, "x".into()))].into(),
        result: Err("x".repeat(9)),
    }
}

fn through_both_formats(value: &Sample) -> [Result<Sample, String>; 2] {
    let json = serde_json::from_str(&serde_json::to_string(value).unwrap());
    let binary = codec::decode("sample", 1, &codec::encode(1, value));
    [json.map_err(|e| e.to_string()), binary.map_err(|e| e.to_string())]
}

#[test]
fn the_largest_value_is_decoded_and_has_the_computed_length() {
    assert_eq!(through_both_formats(&largest()), [Ok(largest()), Ok(largest())]);
    let Sample { texts, bytes, set, map, result } = largest();
    let without_bounds = codec::encode(1, &(texts, bytes, set, map, result));
    assert_eq!(codec::encode(1, &largest()), without_bounds);
    assert_eq!(largest_encoding::<Sample>(), Ok(without_bounds.len()));
}

#[test]
fn one_more_of_anything_is_refused() {
    let changes: [fn(&mut Sample); _] = [
        |s| s.texts = Some(vec![String::new(); 3]),
        |s| s.texts = Some(vec!["éé".into()]),
        |s| s.bytes.push(0),
        |s| s.set.extend([ChatId([2; 32])]),
        |s| s.map.extend([("d".parse().unwrap(), (0, String::new()))]),
        |s| s.map.values_mut().for_each(|value| value.1.push('x')),
        |s| s.result = Err("x".repeat(10)),
    ];
    for change in changes {
        let mut sample = largest();
        change(&mut sample);
        for result in through_both_formats(&sample) {
            assert!(result.unwrap_err().contains("more than"), "{sample:?}");
        }
    }
}

#[test]
fn a_long_list_is_refused_before_its_first_item() {
    let error = codec::decode::<Sample>("sample", 1, &[1, 1, 3]).unwrap_err();
    assert!(error.to_string().contains("more than 2 items"), "{error}");
}

#[test]
fn free_text_is_cut_between_characters() {
    let cut: String = FreeText::read(serde_json::Value::from("€".repeat(1000))).unwrap();
    assert_eq!(cut, "€".repeat(FREE_TEXT_BYTES_MAX / 3));
}

#[test]
fn each_field_without_a_bound_is_named() {
    #[derive(Serialize, Deserialize)]
    enum Careless {
        Fine,
        Inner(#[serde(with = "AtMost::<2>")] Vec<Result<u8, serde_bytes::ByteBuf>>),
        Fields { list: Option<Vec<u8>>, map: BTreeMap<String, u8> },
    }
    let expected = vec![
        Unbounded::Text("Inner.Err".into()),
        Unbounded::List("Fields.list".into()),
        Unbounded::List("Fields.map".into()),
        Unbounded::Text("Fields.map.key".into()),
    ];
    assert_eq!(largest_encoding::<Careless>(), Err(expected));
}

#[test]
#[should_panic(expected = "contains itself")]
fn a_type_that_contains_itself_has_no_bound() {
    #[derive(Serialize, Deserialize)]
    struct Nested(Option<Box<Nested>>);
    let _ = largest_encoding::<Nested>();
}
