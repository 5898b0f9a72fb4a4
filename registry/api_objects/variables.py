"""What the agent offers to `appconfig exec` as environment variables."""

import msgspec

#: Begins the last line of the format `env`, if that format leaves variables out.
LEFT_OUT = "# left out"
#: The most names of variables in each list of a report, and the most characters of each.
NAMES_MAX, NAME_CHARACTERS_MAX = 5, 128


class VariableObject(msgspec.Struct, frozen=True, rename="pascal", omit_defaults=True):
    """A variable that is more than a text: its value is null, or it has references."""

    value: str | None = None
    error: str = ""  # why its references cannot be filled in
    uses: tuple[str, ...] = ()  # the variables whose values were inserted


#: Variables by name. None stands for a variable to which two values map.
OfferedVariables = dict[str, str | VariableObject | None]
