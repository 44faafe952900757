//! Geospatial commands, on sorted sets whose scores encode positions (see `GEOADD`).
//!
//! A score interleaves 52 bits of longitude and latitude (G. Niemeyer's geohash, 2008), so the points in a
//! grid cell of any size have a contiguous range of scores. A search recursively subdivides the cells that
//! intersect the search area until each contains few points. Scores and distances match Redis.

use bytes::Bytes;

use super::arguments::{double, integer, is_keyword, redis_error, syntax_error};
use super::dispatch::{CollectionCommand, CommandResult, ReadFn, Work, read};
use super::{CollectionReply, SortedSet};
use crate::rejection::Rejection;
use crate::reply_budget::ReplyBudget;

/// The geospatial commands. `geoquery` is an internal command for all searches other than `GEOSEARCH`, such
/// as `GEORADIUS`. Its first argument is the name of the client's command. If the search stores its result,
/// the reply is the members with their new scores, and the caller writes them.
pub(super) const COMMANDS: &[CollectionCommand] = &[
    read("geodist", ReadFn::Zset(geodist), Work::Limited),
    read("geohash", ReadFn::Zset(geohash), Work::Limited),
    read("geopos", ReadFn::Zset(geopos), Work::Limited),
    read("geosearch", ReadFn::Zset(geosearch), Work::Distances).checks_type_first(|_| true),
    read("geoquery", ReadFn::Zset(geoquery), Work::Distances).checks_type_first(|_| true),
];

const LONGITUDE_MAX: f64 = 180.0;
/// The latitude limit of the Web Mercator projection.
const LATITUDE_MAX: f64 = 85.051_128_78;
/// Bits of a score for each of the two coordinates.
const STEPS: u32 = 26;
const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
/// A cell with at most this many points is scanned instead of subdivided.
const CELL_SCAN_POINTS_MAX: usize = 16;

/// A position on Earth, in degrees.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct GeoPosition {
    /// The longitude in degrees east of Greenwich; negative to the west.
    pub longitude: f64,
    /// The latitude in degrees north of the equator; negative to the south.
    pub latitude: f64,
}

impl GeoPosition {
    /// Parses a longitude and a latitude.
    ///
    /// # Errors
    /// If they are not valid coordinates, or lie within 4.95° of a pole.
    pub fn parse(longitude: &[u8], latitude: &[u8]) -> Result<Self, Rejection> {
        let coordinate = |text| double(text).ok_or(Rejection::NotAFloat);
        let longitude = coordinate(longitude)?;
        let latitude = coordinate(latitude)?;
        if longitude.abs() > LONGITUDE_MAX || latitude.abs() > LATITUDE_MAX {
            let message = format!("invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
            return Err(Rejection::InvalidArgument(message.into()));
        }
        Ok(Self { longitude, latitude })
    }

    /// Returns the sorted set score that encodes this position.
    pub fn score(self) -> u64 {
        self.cell(LATITUDE_MAX)
    }

    /// Returns the cell in a 2^26 by 2^26 grid that spans the latitudes within ±`latitude_max`.
    fn cell(self, latitude_max: f64) -> u64 {
        let index = |degrees: f64, max: f64| {
            let cells = f64::from(1 << STEPS);
            ((degrees + max) / (2.0 * max) * cells).clamp(0.0, cells - 1.0) as u64
        };
        let east = index(self.longitude, LONGITUDE_MAX);
        let north = index(self.latitude, latitude_max);
        (0..STEPS).map(|bit| (north >> bit & 1) << (2 * bit) | (east >> bit & 1) << (2 * bit + 1)).sum()
    }

    /// Returns the centre of the cell that a score encodes.
    fn from_score(score: f64) -> Self {
        let corner = Corner::from_score(score as u64);
        Self {
            longitude: middle(|cells| corner.longitude(cells)),
            latitude: middle(|cells| corner.latitude(cells)),
        }
    }

    /// Returns the great-circle distance in metres (haversine formula).
    fn distance_to(self, other: Self) -> f64 {
        let north = self.latitude.to_radians();
        let other_north = other.latitude.to_radians();
        let sin_longitude = ((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0).sin();
        if sin_longitude == 0.0 {
            return EARTH_RADIUS_M * (other_north - north).abs();
        }
        let sin_latitude = ((other_north - north) / 2.0).sin();
        let chord =
            sin_latitude * sin_latitude + north.cos() * other_north.cos() * sin_longitude * sin_longitude;
        2.0 * EARTH_RADIUS_M * chord.sqrt().asin()
    }

    /// Returns the geohash string. Its last character is padding, because a score has only 52 bits.
    fn geohash(self) -> Bytes {
        const ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";

        // A standard geohash spans all latitudes, unlike a score. Each character encodes 5 bits.
        let cell = self.cell(90.0);
        let mut geohash: Vec<u8> =
            (1..=10).map(|digit| ALPHABET[(cell >> (2 * STEPS - 5 * digit) & 31) as usize]).collect();
        geohash.push(ALPHABET[0]);
        geohash.into()
    }
}

/// The south-west corner of a cell, in units of the smallest cell.
struct Corner {
    east: u64,
    north: u64,
}

impl Corner {
    fn from_score(score: u64) -> Self {
        let every_other = |bits: u64| (0..STEPS).map(|bit| (bits >> (2 * bit) & 1) << bit).sum();
        Self { east: every_other(score >> 1), north: every_other(score) }
    }

    /// Returns the longitude that lies `cells` smallest cells east of the corner.
    fn longitude(&self, cells: f64) -> f64 {
        degrees(self.east, cells, LONGITUDE_MAX)
    }

    /// Returns the latitude that lies `cells` smallest cells north of the corner.
    fn latitude(&self, cells: f64) -> f64 {
        degrees(self.north, cells, LATITUDE_MAX)
    }
}

/// Converts a cell index to degrees, with Redis's order of operations so that every digit matches.
fn degrees(index: u64, cells: f64, max: f64) -> f64 {
    (index as f64 + cells) / f64::from(1 << STEPS) * (2.0 * max) - max
}

/// Returns the coordinate halfway between the two edges of a smallest cell.
fn middle(edge: impl Fn(f64) -> f64) -> f64 {
    (edge(0.0) + edge(1.0)) / 2.0
}

/// The shape of a search area. Lengths are in metres.
#[derive(Debug, Clone, Copy)]
enum AreaShape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

/// An area around a position.
struct Area {
    center: GeoPosition,
    shape: AreaShape,
    /// The half-height and half-width of the area's bounding box, in degrees.
    extent: (f64, f64),
}

impl Area {
    fn new(center: GeoPosition, shape: AreaShape) -> Self {
        let radius = match shape {
            AreaShape::Circle { radius } => radius,
            // The path along a meridian and then a parallel is an upper bound for the distance to any point
            // of the box.
            AreaShape::Box { width, height } => (width + height) / 2.0,
        };
        // Add a small margin for rounding errors.
        let angle = radius / EARTH_RADIUS_M * 1.000_001 + 1e-9;

        // Away from the equator, the same distance spans more degrees of longitude. An area that reaches a
        // pole spans all of them.
        let to_pole = (90.0 - center.latitude.abs()).to_radians();
        let sideways = if angle < to_pole {
            (angle.sin() / center.latitude.to_radians().cos()).min(1.0).asin().to_degrees()
        } else {
            LONGITUDE_MAX
        };
        Self { center, shape, extent: (angle.to_degrees(), sideways) }
    }

    /// Returns the distance of a position from the center, in metres, if it is within the area.
    fn distance(&self, position: GeoPosition) -> Option<f64> {
        let distance = self.center.distance_to(position);
        let is_within = match self.shape {
            AreaShape::Circle { radius } => distance <= radius,
            AreaShape::Box { width, height } => {
                let corner = GeoPosition { longitude: self.center.longitude, ..position };
                self.center.distance_to(corner) <= height / 2.0 && corner.distance_to(position) <= width / 2.0
            }
        };
        is_within.then_some(distance)
    }

    /// Returns whether the area may intersect the cell with this corner and a side of `side` smallest cells.
    fn may_intersect(&self, corner: &Corner, side: f64) -> bool {
        let (north, east) = self.extent;
        let overlaps = |(first, last): (f64, f64), middle: f64, extent: f64| {
            first <= middle + extent && last >= middle - extent
        };
        let longitudes = (corner.longitude(0.0), corner.longitude(side));
        // An area that crosses the antimeridian wraps around.
        let wraps = [-2.0 * LONGITUDE_MAX, 0.0, 2.0 * LONGITUDE_MAX];
        overlaps((corner.latitude(0.0), corner.latitude(side)), self.center.latitude, north)
            && wraps.iter().any(|wrap| overlaps(longitudes, self.center.longitude + wrap, east))
    }
}

/// A member found by a search.
struct GeoMatch<'a> {
    member: &'a [u8],
    score: f64,
    position: GeoPosition,
    distance: f64,
}

/// The state of a search for the points in an area.
struct GeoSearch<'a> {
    set: &'a SortedSet,
    area: Area,
    /// The search stops after this many matches. It may collect a few more.
    limit: usize,
    found: Vec<GeoMatch<'a>>,
}

impl GeoSearch<'_> {
    /// Searches the cell whose scores begin at `first`, at subdivision level `depth`.
    fn search_cell(&mut self, first: u64, depth: u32) {
        let scores = |depth: u32| 1_u64 << (2 * (STEPS - depth));
        let before = |score: u64| self.set.count_before(|(other, _)| other < score as f64);
        let ranks = before(first)..before(first + scores(depth));
        let side = f64::from(1_u32 << (STEPS - depth));
        if ranks.is_empty()
            || self.found.len() >= self.limit
            || !self.area.may_intersect(&Corner::from_score(first), side)
        {
            return;
        }
        if ranks.len() > CELL_SCAN_POINTS_MAX && depth < STEPS {
            for quadrant in 0..4 {
                self.search_cell(first + quadrant * scores(depth + 1), depth + 1);
            }
            return;
        }
        let set = self.set;
        for (score, member) in set.iter_from(ranks.start).take(ranks.len()) {
            let position = GeoPosition::from_score(score);
            if let Some(distance) = self.area.distance(position) {
                self.found.push(GeoMatch { member, score, position, distance });
            }
        }
    }
}

/// The arguments of a search.
#[derive(Default)]
struct GeoQuery {
    /// The search center, or `None` if it is given as a member of a key that does not exist.
    center: Option<GeoPosition>,
    is_from_member: bool,
    /// The shape of the area, and the length of its unit in metres.
    shape: Option<(AreaShape, f64)>,
    /// `Some(true)` for `DESC`, `Some(false)` for `ASC`, and `None` if no order was requested.
    is_farthest_first: Option<bool>,
    count: Option<usize>,
    /// `ANY`: the search stops at the first `count` matches, instead of finding the nearest.
    is_any_enough: bool,
    with_distance: bool,
    /// `WITHHASH`.
    with_score: bool,
    with_position: bool,
    /// Whether the result is written to another key instead of being returned to the client.
    is_stored: bool,
    /// `STOREDIST`: the stored scores are distances instead of positions.
    stores_distance: bool,
}

impl GeoQuery {
    /// Parses the arguments after the source key of the command with this name, in lower case.
    fn parse(set: &SortedSet, name: &[u8], arguments: &[Bytes]) -> Result<Self, Rejection> {
        let is_geosearch = name.starts_with(b"geosearch");
        let mut query = Self { is_stored: name == b"geosearchstore", ..Self::default() };

        let mut rest = match arguments {
            _ if is_geosearch => arguments,
            [member, radius, unit, rest @ ..] if name.starts_with(b"georadiusbymember") => {
                query.center = position_of(set, member)?;
                // Redis does not parse the radius if the key does not exist.
                query.shape = query.center.map(|_| circle(radius, unit)).transpose()?;
                rest
            }
            [longitude, latitude, radius, unit, rest @ ..] => {
                query.center = Some(GeoPosition::parse(longitude, latitude)?);
                query.shape = Some(circle(radius, unit)?);
                rest
            }
            _ => return Err(syntax_error()),
        };

        while let [option, after @ ..] = rest {
            rest = match after {
                _ if name == b"geosearchstore" && is_keyword(option, "storedist") => {
                    query.stores_distance = true;
                    after
                }
                [_target, after @ ..]
                    if !is_geosearch
                        && !name.ends_with(b"_ro")
                        && (is_keyword(option, "store") || is_keyword(option, "storedist")) =>
                {
                    query.is_stored = true;
                    query.stores_distance = is_keyword(option, "storedist");
                    after
                }
                _ if is_geosearch => query.parse_area_option(set, option, after)?,
                _ => query.parse_option(option, after)?,
            };
        }

        query.check(is_geosearch).map(|()| query)
    }

    fn check(&self, is_geosearch: bool) -> Result<(), Rejection> {
        let name = if self.is_stored { "GEOSEARCHSTORE" } else { "GEOSEARCH" };
        let message = if self.is_stored && (self.with_distance || self.with_score || self.with_position) {
            let name = if is_geosearch { name } else { "STORE option in GEORADIUS" };
            format!("{name} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
        } else if is_geosearch && !self.is_from_member && self.center.is_none() {
            format!("exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}")
        } else if is_geosearch && self.shape.is_none() {
            format!("exactly one of BYRADIUS and BYBOX can be specified for {name}")
        } else if self.is_any_enough && self.count.is_none() {
            "the ANY argument requires COUNT argument".to_owned()
        } else {
            return Ok(());
        };
        Err(Rejection::InvalidArgument(message.into()))
    }

    /// Parses an option of `GEOSEARCH`. Returns the remaining arguments.
    fn parse_area_option<'a>(
        &mut self,
        set: &SortedSet,
        option: &[u8],
        after: &'a [Bytes],
    ) -> Result<&'a [Bytes], Rejection> {
        let is_from_position = self.center.is_some() && !self.is_from_member;
        let is_circle = matches!(self.shape, Some((AreaShape::Circle { .. }, _)));
        let is_box = self.shape.is_some() && !is_circle;

        match after {
            [member, after @ ..] if is_keyword(option, "frommember") && !is_from_position => {
                self.center = position_of(set, member)?;
                self.is_from_member = true;
                Ok(after)
            }
            [longitude, latitude, after @ ..] if is_keyword(option, "fromlonlat") && !self.is_from_member => {
                self.center = Some(GeoPosition::parse(longitude, latitude)?);
                Ok(after)
            }
            [radius, unit, after @ ..] if is_keyword(option, "byradius") && !is_box => {
                self.shape = Some(circle(radius, unit)?);
                Ok(after)
            }
            [width, height, unit, after @ ..] if is_keyword(option, "bybox") && !is_circle => {
                let width = length(width, "need numeric width")?;
                let height = length(height, "need numeric height")?;
                if width < 0.0 || height < 0.0 {
                    return Err(redis_error("height or width cannot be negative"));
                }
                let unit = metres(unit)?;
                self.shape = Some((AreaShape::Box { width: width * unit, height: height * unit }, unit));
                Ok(after)
            }
            _ => self.parse_option(option, after),
        }
    }

    fn parse_option<'a>(&mut self, option: &[u8], after: &'a [Bytes]) -> Result<&'a [Bytes], Rejection> {
        match (option, after) {
            (option, [count, after @ ..]) if is_keyword(option, "count") => {
                let count = usize::try_from(integer(count)?).ok().filter(|count| *count > 0);
                self.count = Some(count.ok_or_else(|| redis_error("COUNT must be > 0"))?);
                return Ok(after);
            }
            (option, _) if is_keyword(option, "any") => self.is_any_enough = true,
            (option, _) if is_keyword(option, "asc") => self.is_farthest_first = Some(false),
            (option, _) if is_keyword(option, "desc") => self.is_farthest_first = Some(true),
            (option, _) if is_keyword(option, "withdist") => self.with_distance = true,
            (option, _) if is_keyword(option, "withhash") => self.with_score = true,
            (option, _) if is_keyword(option, "withcoord") => self.with_position = true,
            _ => return Err(syntax_error()),
        }
        Ok(after)
    }

    /// Returns the matches, with distances in the requested unit.
    fn find<'s>(&self, set: &'s SortedSet) -> Vec<GeoMatch<'s>> {
        let (Some(center), Some((shape, unit))) = (self.center, self.shape) else { return Vec::new() };
        let limit = self.count.filter(|_| self.is_any_enough).unwrap_or(usize::MAX);
        let mut searcher = GeoSearch { set, area: Area::new(center, shape), limit, found: Vec::new() };
        searcher.search_cell(0, 0);
        let mut found = searcher.found;
        // `COUNT` without `ANY` returns the nearest matches.
        let nearest = self.count.filter(|_| !self.is_any_enough).map(|_| false);
        found.truncate(limit);
        match self.is_farthest_first.or(nearest) {
            Some(false) => found.sort_by(|one, other| one.distance.total_cmp(&other.distance)),
            Some(true) => found.sort_by(|one, other| other.distance.total_cmp(&one.distance)),
            None => {}
        }
        found.truncate(self.count.unwrap_or(usize::MAX));
        for point in found.iter_mut() {
            point.distance /= unit;
        }
        found
    }

    fn reply_for(&self, point: &GeoMatch<'_>, budget: &mut ReplyBudget) -> CommandResult {
        let fields = [
            Some(CollectionReply::copy(point.member, budget)?),
            self.with_distance.then(|| distance_reply(point.distance)),
            self.with_score.then_some(CollectionReply::Int(point.score as i64)),
            self.with_position.then(|| position_reply(point.position)),
        ];
        let mut fields: Vec<_> = fields.into_iter().flatten().collect();

        // The member is charged to the reply's size limit above. Each further field is charged like a
        // position, which is two doubles.
        for _ in 1..fields.len() {
            budget.charge(2 * size_of::<f64>())?;
        }
        Ok(if fields.len() == 1 { fields.remove(0) } else { CollectionReply::List(fields) })
    }
}

/// Returns the position of a member, or `None` if the key does not exist.
fn position_of(set: &SortedSet, member: &[u8]) -> Result<Option<GeoPosition>, Rejection> {
    match set.score(member) {
        None if !set.is_empty() => Err(redis_error("could not decode requested zset member")),
        score => Ok(score.map(GeoPosition::from_score)),
    }
}

/// Parses a radius and its unit. Returns the circle, and the length of the unit in metres.
fn circle(radius: &[u8], unit: &[u8]) -> Result<(AreaShape, f64), Rejection> {
    let radius = length(radius, "need numeric radius")?;
    if radius < 0.0 {
        return Err(redis_error("radius cannot be negative"));
    }
    let unit = metres(unit)?;
    Ok((AreaShape::Circle { radius: radius * unit }, unit))
}

fn length(text: &[u8], message: &'static str) -> Result<f64, Rejection> {
    double(text).ok_or_else(|| redis_error(message))
}

fn metres(unit: &[u8]) -> Result<f64, Rejection> {
    let units = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
    let known = units.iter().find(|(name, _)| is_keyword(unit, name)).map(|(_, metres)| *metres);
    known.ok_or_else(|| redis_error("unsupported unit provided. please use M, KM, FT, MI"))
}

/// Formats a distance with four decimals, as Redis does.
fn distance_reply(distance: f64) -> CollectionReply {
    CollectionReply::Bytes(format!("{distance:.4}").into())
}

fn position_reply(position: GeoPosition) -> CollectionReply {
    CollectionReply::list([position.longitude, position.latitude].map(CollectionReply::Double))
}

fn geosearch(set: &SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    search(set, b"geosearch", arguments, budget)
}

fn geoquery(set: &SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let (name, arguments) = arguments.split_first().ok_or_else(syntax_error)?;
    search(set, name, arguments, budget)
}

fn search(set: &SortedSet, name: &[u8], arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let query = GeoQuery::parse(set, name, arguments)?;
    if !query.is_stored {
        let points = query.find(set).into_iter().map(|point| query.reply_for(&point, budget));
        return Ok(CollectionReply::List(points.collect::<Result<_, _>>()?));
    }
    let mut pairs = Vec::new();
    for point in query.find(set) {
        let score = if query.stores_distance { point.distance } else { point.score };
        pairs.push((CollectionReply::copy(point.member, budget)?, CollectionReply::Double(score)));
    }
    Ok(CollectionReply::Pairs(pairs))
}

fn geodist(set: &SortedSet, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    let (both, unit) = match arguments {
        [one, other] => ([one, other], 1.0),
        [one, other, unit] => ([one, other], metres(unit)?),
        _ => return Err(syntax_error()),
    };
    Ok(match both.map(|member| set.score(member).map(GeoPosition::from_score)) {
        [Some(one), Some(other)] => distance_reply(one.distance_to(other) / unit),
        _ => CollectionReply::Null,
    })
}

fn geohash(set: &SortedSet, members: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    let name = |score| CollectionReply::Bytes(GeoPosition::from_score(score).geohash());
    let name_of = |member: &Bytes| set.score(member).map_or(CollectionReply::Null, name);
    Ok(CollectionReply::List(members.iter().map(name_of).collect()))
}

fn geopos(set: &SortedSet, members: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    let position = |score| position_reply(GeoPosition::from_score(score));
    let position_of = |member: &Bytes| set.score(member).map_or(CollectionReply::NullArray, position);
    Ok(CollectionReply::List(members.iter().map(position_of).collect()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn position(longitude: f64, latitude: f64) -> GeoPosition {
        GeoPosition { longitude, latitude }
    }

    fn found(set: &SortedSet, area: Area) -> Vec<&[u8]> {
        let mut searcher = GeoSearch { set, area, limit: usize::MAX, found: Vec::new() };
        searcher.search_cell(0, 0);
        searcher.found.iter().map(|point| point.member).collect()
    }

    /// The expected values come from Redis's own tests.
    #[test]
    fn scores_geohashes_and_distances_match_redis() {
        assert_eq!(position(-74.0131604, 40.7126674).score(), 1_791_873_972_053_020);
        assert_eq!(position(-73.7858139, 40.6428986).score(), 1_791_895_905_559_723);
        assert_eq!(GeoPosition::from_score(position(-5.6, 42.6).score() as f64).geohash(), "ezs42e44yx0");
        let points = [position(13.361389, 38.115556), position(15.087269, 37.502669)];
        let [palermo, catania] = points.map(|point| GeoPosition::from_score(point.score() as f64));
        assert!((palermo.distance_to(catania) - 166_274.15).abs() < 0.01);
    }

    #[test]
    fn decoded_positions_match_redis_exactly() {
        let back = GeoPosition::from_score(position(2.1909389952632, 41.433791470673).score() as f64);
        assert_eq!((back.longitude, back.latitude), (2.1909382939338684, 41.433790281840835));
    }

    #[test]
    fn boundary_positions_round_trip() {
        for (longitude, latitude) in [(180.0, LATITUDE_MAX), (-180.0, -LATITUDE_MAX), (180.0, 0.0)] {
            let there = position(longitude, latitude);
            assert!(there.score() < 1 << (2 * STEPS));
            assert!(GeoPosition::from_score(there.score() as f64).distance_to(there) < 1.0);
        }
    }

    proptest! {
        #[test]
        fn search_matches_linear_scan(
            points in proptest::collection::vec((-180.0..180.0, -85.0..85.0), 1..300),
            (longitude, latitude) in (-180.0..180.0, -85.0..85.0),
            (width, height) in (0.0..2e7, prop_oneof![Just(None), (0.0..2e7).prop_map(Some)]),
        ) {
            let mut set = SortedSet::default();
            for (number, (longitude, latitude)) in points.into_iter().enumerate() {
                set.insert(format!("{number}").as_bytes(), position(longitude, latitude).score() as f64);
            }
            let shape = match height {
                Some(height) => AreaShape::Box { width, height },
                None => AreaShape::Circle { radius: width },
            };
            let area = || Area::new(position(longitude, latitude), shape);
            let is_within = |score| area().distance(GeoPosition::from_score(score)).is_some();
            let expected: Vec<_> =
                set.iter().filter(|(score, _)| is_within(*score)).map(|(_, member)| member).collect();
            prop_assert_eq!(found(&set, area()), expected);
        }
    }
}
